//! The leader's side of an append stream: a long-lived gRPC stream that pipelines entries to one follower.

use super::client::{Client, RpcError, timeout_error, unreachable};
use super::pacing::{Delay, Pacing, SentEntries};
use crate::codec::{self, AppendRequest, AppendResponse};
use crate::replica::Replica;
use crate::type_config::{Entry, Payload, log_id};
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::AnyError;
use quorate_types::simulation;
use quorate_wire::peer::Frame;
use quorate_wire::{PEER_BYTES_MAX, VectoredMessage, slow_transfer_time, vectored_body};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Requests queued between openraft and the connection: one being written and one waiting.
const FRAMES_MAX: usize = 2;

/// The gRPC path of the streaming append method.
const STREAM_APPEND: &str = "/quorate.peer.v1.Raft/StreamAppend";

/// How often a busy stream looks up whether its follower has consumers. The lookup may visit all consumers of the shard.
const CONSUMER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An open append stream, which sends openraft's requests and yields the follower's responses.
///
/// Only the task that polls for responses takes requests from `input`. In openraft (0.10.0-alpha.37) an abandoned
/// stream and its successor draw requests from the same state. The connection notices the end of a stream later than
/// openraft does. If it polled `input` itself, the old stream could take and lose a request meant for the new one.
pub(super) struct AppendStream<S> {
    client: Client,
    input: S,
    /// `None` when there is nothing more to send.
    frames: Option<mpsc::Sender<VectoredMessage<Frame>>>,
    responses: Streaming<Frame>,
    /// The timeouts of the requests that were sent and have no response yet.
    unanswered: VecDeque<Duration>,
    /// When the stream times out. Each response restarts the timeout, and it applies only while requests are
    /// unanswered. openraft has no timeout of its own here, so a lost response would stop replication forever.
    deadline: Instant,
    /// Index of the last entry that the leader has appended since its replica started, or 0.
    appended: watch::Receiver<u64>,
    pacing: Pacing,
    /// Whether requests may be delayed. They may not in the system group, or if a consumer waits on the follower's node.
    is_paced: bool,
    next_consumer_check: Instant,
}

impl<S: Stream<Item = AppendRequest> + Send + Unpin + 'static> AppendStream<S> {
    /// Opens a stream with its first request.
    pub(super) async fn open(client: Client, first: AppendRequest, input: S) -> Result<Self, RpcError> {
        if is_stuck_at_purged_entries(&first, &client.replica) {
            return Err(purged_error());
        }
        let (frames, queue) = mpsc::channel(FRAMES_MAX);
        let (frame, request_timeout) = append_frame(&client, &first);
        // Cannot fail: the channel is empty.
        let _ = frames.try_send(frame);
        let queue = ReceiverStream::new(queue);
        let mut channel = client.bulk_channel.clone().map_err(unreachable)?;
        let open = vectored_body::stream(&mut channel, STREAM_APPEND, queue, PEER_BYTES_MAX);
        let opened = timeout(request_timeout, open).await;
        let responses =
            opened.map_err(|_| timeout_error("opening an append stream"))?.map_err(unreachable)?;
        let appended = client.replica.appended.subscribe();
        let (frames, deadline) = (Some(frames), Instant::now() + request_timeout);
        Ok(Self {
            client,
            input,
            frames,
            responses,
            unanswered: [request_timeout].into(),
            deadline,
            appended,
            pacing: Pacing::default(),
            is_paced: false,
            next_consumer_check: Instant::now(),
        })
    }

    /// Returns the responses, until the stream fails or both sides have finished.
    pub(super) fn responses(self) -> impl Stream<Item = Result<AppendResponse, RpcError>> + Send {
        stream::unfold(Some(self), |state| async move {
            let mut open = state?;
            let response = open.next().await?;
            // openraft stops polling after an error.
            let open = response.is_ok().then_some(open);
            Some((response, open))
        })
    }

    async fn next(&mut self) -> Option<Result<AppendResponse, RpcError>> {
        let confirm_early_bug = simulation::bug_enabled("confirm before commit");
        loop {
            let (frames, input, appended) = (self.frames.clone(), &mut self.input, &mut self.appended);
            let delay = if self.is_paced { self.pacing.delay() } else { Delay::None };
            let request = async move {
                delay.wait(appended).await;
                let permit = frames?.reserve_owned().await.ok()?;
                Some((permit, input.next().await?))
            };
            tokio::select! {
                biased;
                response = self.responses.message() => {
                    let response = match response {
                        Ok(Some(frame)) => codec::decode_append_response(frame.data).map_err(unreachable),
                        Ok(None) => return None,
                        Err(status) => Err(unreachable(status)),
                    };
                    if let Ok(response) = &response {
                        self.record_response(response);
                    }
                    self.unanswered.pop_front();
                    self.deadline = Instant::now() + self.unanswered.front().copied().unwrap_or_default();
                    if !confirm_early_bug || response.is_err() {
                        return Some(response);
                    }
                }
                () = sleep_until(self.deadline), if !self.unanswered.is_empty() => return Some(Err(timeout_error("an append"))),
                request = request, if self.frames.is_some() => {
                    let Some((permit, request)) = request else {
                        self.frames = None;
                        continue;
                    };
                    if is_stuck_at_purged_entries(&request, &self.client.replica) {
                        return Some(Err(purged_error()));
                    }
                    let (frame, request_timeout) = append_frame(&self.client, &request);
                    permit.send(frame);
                    self.record_sent(&request.entries);
                    if self.unanswered.is_empty() {
                        self.deadline = Instant::now() + request_timeout;
                    }
                    self.unanswered.push_back(request_timeout);
                    if confirm_early_bug {
                        return Some(Ok(Ok(request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id))));
                    }
                }
            }
        }
    }
    fn record_sent(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let now = Instant::now();

        let mut sent = SentEntries { at: now, last_index: last.log_id.index, bytes: 0, has_messages: false };
        for entry in entries {
            if let Payload::Normal(data) = &entry.payload {
                sent.bytes += data.bytes.len();
                sent.has_messages |= data.has_block;
            }
        }
        self.pacing.record_sent(sent);

        if now >= self.next_consumer_check {
            let Client { replica, target, .. } = &self.client;
            self.is_paced = replica.read(|machine| {
                machine.shard().is_some_and(|shard| !shard.has_consumers_on_node(target.node))
            });
            self.next_consumer_check = now + CONSUMER_CHECK_INTERVAL;
        }
    }

    fn record_response(&mut self, response: &AppendResponse) {
        self.client.check_for_lost_entries(response);

        if let Ok(Some(matched)) = response {
            self.pacing.record_acknowledged(matched.index, *self.client.replica.applied.borrow());
        }
    }
}

/// Returns the frame, and the time that its response may take.
fn append_frame(client: &Client, request: &AppendRequest) -> (VectoredMessage<Frame>, Duration) {
    let data = codec::encode_append(request);
    let transfer_time = slow_transfer_time(data.len());

    (
        client.frame(Bytes::new()).with_data(data.into()),
        client.replica.options.request_timeout + transfer_time,
    )
}

fn purged_error() -> RpcError {
    simulation::reached("replication of purged entries stopped");
    unreachable(AnyError::error("the entries to send were purged: the peer needs a snapshot"))
}

/// Returns whether a request is empty because the entries that the follower needs next were purged.
///
/// openraft (0.10.0-alpha.37) stops protecting the entries in flight to a peer after any error, even one from an
/// earlier attempt. The log may then be purged while the current stream continues. That stream would send empty
/// requests forever and ignore new instructions from openraft. Failing the stream makes openraft start over.
fn is_stuck_at_purged_entries(request: &AppendRequest, replica: &Replica) -> bool {
    let purged = replica.storage.purged().map_or(0, |id| id.index + 1);
    let next = request.prev_log_id.as_ref().map_or(0, |id| log_id(id).index + 1);
    request.entries.is_empty() && next < purged
}
