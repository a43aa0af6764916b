//! An *append connection* carries the log entries of one group from its leader to one follower. This module has the
//! handshake and the follower's side, and `peer.proto` describes the bytes.
//!
//! It avoids HTTP/2, where each request and each response passes through two more tasks.

use super::RaftService;
use super::client::Client;
use crate::codec::{self, AppendRequest};
use crate::group::Group;
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message as _;
use quorate_wire::framed::{self, FrameReader, FrameWriter};
use quorate_wire::peer::Frame;
use quorate_wire::{APPEND_MARKER, Connection};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The pause after a failed attempt to connect. Replication continues over gRPC.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How often a follower reports the progress of a request within the timeout of its leader.
const REPORTS_PER_TIMEOUT: u32 = 10;

/// One end of an append connection, after the handshake.
pub(super) struct AppendConnection {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
    /// Counts the connection against [`crate::ConsensusOptions::append_connections_max`].
    permit: OwnedSemaphorePermit,
}

impl AppendConnection {
    /// Connects to the client's peer, and retries until that succeeds.
    pub(super) async fn open(client: Client) -> Self {
        let connect_after = *client.connect_after.lock();
        if let Some(time) = connect_after {
            sleep_until(time).await;
        }

        loop {
            match Self::try_open(&client).await {
                Ok(connection) => return connection,
                Err(error) => {
                    tracing::debug!(group = %client.replica.group, peer = %client.target, %error, "cannot open an append connection");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    pub(super) async fn try_open(client: &Client) -> io::Result<Self> {
        timeout(client.peers.options.request_timeout, Self::shake_hands(client)).await?
    }

    async fn shake_hands(client: &Client) -> io::Result<Self> {
        let permit = client.peers.reserve_append_connection()?;
        let mut socket = client.peers.dial.open(client.target.node).await?;
        socket.write_u8(APPEND_MARKER).await?;

        let (mut reader, mut writer) = framed::split(socket);
        writer.send(client.frame(Bytes::new()).encode_to_vec().into()).await?;
        reader.read().await?;

        Ok(Self { reader, writer, permit })
    }
}

impl RaftService {
    /// Waits for the first frame of a connection whose use is [`quorate_wire::PeerUse::Append`], without a time limit.
    /// Returns the future that serves the connection. It ends when the connection is closed or replaced, or its group stops.
    ///
    /// # Errors
    /// The connection has failed, is not meant for a group on this node, or exceeds
    /// [`crate::ConsensusOptions::append_connections_max`].
    pub async fn accept_appends(self, connection: Connection) -> io::Result<impl Future<Output = ()> + Send> {
        let (mut reader, writer) = framed::split(Box::pin(connection));
        let header = Frame::decode(reader.read().await?)?;
        let group = self.group_of(&header).map_err(io::Error::other)?;

        // The previous connection would stay open forever if its other end has vanished.
        group.append_connection_replaced().notify_waiters();
        let permit = self.registry.peers.reserve_append_connection()?;

        Ok(Box::pin(async move {
            if let Err(error) = self.serve_appends(&group, AppendConnection { reader, writer, permit }).await
            {
                tracing::debug!(group = %group.id(), %error, "an append connection failed");
            }
        }))
    }

    async fn serve_appends(self, group: &Group, connection: AppendConnection) -> io::Result<()> {
        let AppendConnection { reader, mut writer, permit: _permit } = connection;
        let replaced = Arc::clone(group.append_connection_replaced()).notified_owned();

        // openraft reads the requests in a task of its own, which ends when the stream of responses is dropped.
        let progress = Arc::new(Notify::new());
        let requests =
            Requests { service: self, group: group.clone(), reader, progress: Arc::clone(&progress) };
        let requests =
            stream::unfold(requests, |mut requests| async { Some((requests.next().await?, requests)) });

        let respond = async {
            writer.send(Bytes::new()).await?;

            let mut responses = pin!(group.raft().stream_append(requests));
            loop {
                let frame = tokio::select! {
                    biased;
                    response = responses.next() => match response {
                        Some(Ok(response)) => codec::encode_append_response(&response),
                        _ => return Ok(()),
                    },
                    () = progress.notified() => Bytes::new(),
                };
                writer.send(frame).await?;
            }
        };

        tokio::select! {
            biased;
            result = respond => result,
            () = replaced => Ok(()),
            () = group.stopped() => Ok(()),
        }
    }
}

/// The requests that a follower receives on one connection.
struct Requests {
    service: RaftService,
    group: Group,
    reader: FrameReader,
    /// Notified while a request is arriving slowly, so that the leader does not take that for silence.
    progress: Arc<Notify>,
}

impl Requests {
    /// Returns `None` if the connection has ended, or the request is refused.
    async fn next(&mut self) -> Option<AppendRequest> {
        let frame = self.read().await.ok()?;
        let append = codec::decode_append(frame).inspect_err(|error| self.warn_malformed(error)).ok()?;

        self.group.record_leader_contact(append.vote);
        self.service.check_not_diverged(&self.group, &append).ok()?;
        Some(append)
    }

    /// Needs no timer, because each new byte wakes the task.
    async fn read(&mut self) -> io::Result<Bytes> {
        let interval = self.service.registry.peers.options.request_timeout / REPORTS_PER_TIMEOUT;
        let mut reported_at = None;

        poll_fn(|context| {
            let before = self.reader.buffered_bytes();
            let frame = pin!(self.reader.read()).poll(context);

            if frame.is_pending()
                && self.reader.buffered_bytes() != before
                && reported_at.get_or_insert_with(Instant::now).elapsed() >= interval
            {
                reported_at = Some(Instant::now());
                self.progress.notify_one();
            }
            frame
        })
        .await
    }

    fn warn_malformed(&self, error: &impl fmt::Display) {
        if let Some(skipped) = self.service.registry.peers.malformed_requests.allow() {
            tracing::warn!(group = %self.group.id(), %error, skipped, "cannot decode an append request");
        }
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.group.leader_liveness().record_stream_closed();
    }
}
