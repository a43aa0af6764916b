//! Implements openraft's network traits. Each group has its own clients for each peer, but all groups share the channels
//! to a peer.

use super::append_stream;
use super::heartbeat_route::HeartbeatRoute;
use super::peers::Peers;
use crate::codec::{self, AppendRequest, AppendResponse, DecodeError, VoteRequest, VoteResponse};
use crate::replica::{Image, Replica};
use crate::type_config::{TypeConfig, Vote, log_id};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::AppendError;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, OptionalSend};
use parking_lot::Mutex;
use quorate_types::{Voter, simulation};
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{Frame, Link};
use quorate_wire::{PEER_BYTES_MAX, Traffic, slow_transfer_time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

pub(super) type RpcError = RPCError<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResponse, RpcError>>;

/// Creates the clients of one group.
pub(crate) struct ClientFactory {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    heartbeat_routes: BTreeMap<Voter, HeartbeatRoute>,
}

impl ClientFactory {
    pub(crate) fn new(peers: Arc<Peers>, replica: Arc<Replica>) -> Self {
        Self { peers, replica, heartbeat_routes: BTreeMap::new() }
    }

    fn client(&mut self, target: Voter) -> Client {
        let heartbeat_route = self.heartbeat_routes.entry(target).or_default().clone();

        Client { heartbeat_route, ..Client::new(&self.peers, &self.replica, target) }
    }
}

impl RaftNetworkFactory<TypeConfig> for ClientFactory {
    type Network = Client;

    async fn new_client(&mut self, target: Voter, (): &()) -> Client {
        self.client(target)
    }

    async fn new_heartbeat_client(&mut self, target: Voter, (): &()) -> Client {
        Client { is_for_heartbeats: true, ..self.client(target) }
    }
}

/// Sends one group's Raft messages to one peer. Every transport error is reported as [`Unreachable`], because openraft
/// backs off at once after that error, but only after about ten timeouts or network errors.
#[derive(Clone)]
pub(crate) struct Client {
    /// The channel for heartbeats and votes.
    control_channel: Channel,
    /// The channel for entries and snapshots.
    pub(super) bulk_channel: Channel,
    pub(super) peers: Arc<Peers>,
    /// The cluster, sender and receiver that every request names.
    pub(super) link: Link,
    pub(super) target: Voter,
    /// Whether the appends of this client are heartbeats.
    is_for_heartbeats: bool,
    pub(super) heartbeat_route: HeartbeatRoute,
    /// Number of entries that the peer has acknowledged to this client, which exists for one term.
    acknowledged_count: Arc<AtomicU64>,
    /// No append connection is opened before this time.
    pub(super) connect_after: Arc<Mutex<Option<Instant>>>,
    /// Whether a call has failed, and append connections work. The calls of many groups may together be too much for the network.
    pub(super) avoids_calls: Arc<AtomicBool>,
    pub(super) replica: Arc<Replica>,
}

pub(super) fn unreachable(error: impl std::error::Error + 'static) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

pub(super) fn timeout_error(what: &'static str) -> RpcError {
    unreachable(AnyError::error(format!("{what} timed out")))
}

pub(super) fn stub(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(PEER_BYTES_MAX)
        .max_encoding_message_size(PEER_BYTES_MAX)
}

impl Client {
    pub(crate) fn new(peers: &Arc<Peers>, replica: &Arc<Replica>, target: Voter) -> Self {
        Self {
            control_channel: peers.channel(target.node, Traffic::Control),
            bulk_channel: peers.channel(target.node, Traffic::Bulk),
            peers: Arc::clone(peers),
            link: peers.link(target),
            target,
            is_for_heartbeats: false,
            heartbeat_route: HeartbeatRoute::default(),
            acknowledged_count: Arc::default(),
            connect_after: Arc::default(),
            avoids_calls: Arc::default(),
            replica: Arc::clone(replica),
        }
    }

    /// Logs an error if `response` shows that the peer has lost entries that it had acknowledged.
    pub(super) fn check_for_lost_entries(&self, response: &AppendResponse) {
        match response {
            Ok(Some(matched)) => _ = self.acknowledged_count.fetch_max(matched.index + 1, Ordering::Relaxed),
            // A heartbeat names the last entry that the peer has acknowledged to the other client.
            Err(AppendError::Conflict { log_id: missing, .. })
                if self.is_for_heartbeats
                    || missing.index < self.acknowledged_count.swap(0, Ordering::Relaxed) =>
            {
                tracing::error!(
                    group = %self.replica.group,
                    node = self.target.node.get(),
                    index = missing.index,
                    "a node has lost entries that it had acknowledged; sending them again. Check its disk, and never restore a data directory from a copy"
                );
            }
            _ => {}
        }
    }

    /// Sends entries in a gRPC call. Its progress is unknown, so a large one is only the last resort.
    pub(super) async fn append(&self, request: AppendRequest) -> Result<AppendResponse, RpcError> {
        self.check_not_purged(&request)?;

        let frame = self.frame(codec::encode_append(&request).concat());
        let option =
            RPCOption::new(self.replica.options.request_timeout + slow_transfer_time(frame.data.len()));
        let mut stub = stub(self.bulk_channel.clone());

        let result = call("an append", option, stub.append(frame), codec::decode_append_response).await;
        let response = result.inspect_err(|_| {
            self.avoids_calls.store(true, Ordering::Relaxed);
            *self.connect_after.lock() = None;
        })?;

        self.check_for_lost_entries(&response);
        Ok(response)
    }

    /// Fails if a request is empty because the entries that the follower needs next were purged.
    ///
    /// openraft sends each new commit index even to a follower that is waiting for a snapshot, and cannot use it. The
    /// error makes openraft back off.
    pub(super) fn check_not_purged(&self, request: &AppendRequest) -> Result<(), RpcError> {
        let next = request.prev_log_id.as_ref().map_or(0, |id| id.index + 1);

        if request.entries.is_empty()
            && self.replica.storage.purged().is_some_and(|purged| next <= purged.index)
        {
            simulation::reached("replication of purged entries stopped");
            return Err(unreachable(AnyError::error(
                "the entries to send were purged: the peer needs a snapshot",
            )));
        }
        Ok(())
    }

    async fn send_heartbeat(
        &self,
        request: &AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResponse, RpcError> {
        let data = codec::encode_append(request).concat();
        if let Some(answer) = self.heartbeat_route.send(data.clone()).await {
            return Ok(answer);
        }

        call("heartbeat", option, self.stub().append(self.frame(data)), codec::decode_append_response).await
    }

    fn stub(&self) -> RaftClient<Channel> {
        stub(self.control_channel.clone())
    }

    pub(super) fn frame(&self, data: Bytes) -> Frame {
        Frame { link: Some(self.link.clone()), group: self.replica.group.get(), data }
    }
}

/// Awaits a unary call until openraft's deadline, and decodes its response.
async fn call<T>(
    what: &'static str,
    option: RPCOption,
    call: impl Future<Output = Result<Response<Frame>, Status>>,
    decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
) -> Result<T, RpcError> {
    let response = timeout(option.hard_ttl(), call).await.map_err(|_| timeout_error(what))?;
    decode(response.map_err(unreachable)?.into_inner().data).map_err(unreachable)
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        // Use the backoff of openraft's configuration.
        None
    }
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            if !self.is_for_heartbeats {
                return Ok(append_stream::responses(self.clone(), first, input).boxed());
            }
            let answer = self.send_heartbeat(&first, option).await?;
            self.check_for_lost_entries(&answer);
            Ok(stream::iter([Ok(answer)]).boxed())
        })
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(&mut self, request: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        let frame = self.frame(codec::encode_vote_request(&request));
        call("a vote", option, self.stub().vote(frame), codec::decode_vote_response).await
    }

    async fn pre_vote(&mut self, request: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        let frame = self.frame(codec::encode_vote_request(&request));
        call("a pre-vote", option, self.stub().pre_vote(frame), codec::decode_vote_response).await
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: codec::TransferRequest,
        option: RPCOption,
    ) -> Result<codec::TransferResponse, RpcError> {
        let (mut stub, frame) = (self.stub(), self.frame(codec::encode_leader_transfer(&request)));
        call("a leadership transfer", option, stub.transfer_leader(frame), codec::decode_transfer_response)
            .await
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = Arc<Image>;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Arc<Image>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // openraft resumes replication after this entry, even if the snapshot that is sent is newer.
        let last = snapshot.meta.last_log_id.as_ref().map(log_id);
        let sending = self.send_snapshot(last, || codec::encode_vote(&vote));
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map(SnapshotResponse::new).map_err(|error| {
                tracing::warn!(group = self.replica.group.get(), %error, "failed to send a snapshot");
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }
}
