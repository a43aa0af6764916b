//! Implements openraft's network traits. Each group has its own clients for each peer, but all groups share one channel
//! per peer.

use super::append_stream::{AppendStream, AppendTarget};
use super::peers::Peers;
use super::snapshot_sender::send_snapshot;
use crate::codec::{self, AppendRequest, AppendResponse, DecodeError};
use crate::replica::{Image, Replica};
use crate::type_config::{Peer, SnapshotMeta, TypeConfig, Vote, log_id};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, OptionalSend};
use quorate_types::Voter;
use quorate_wire::PEER_BYTES_MAX;
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{Frame, Link};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

pub(super) type RpcError = RPCError<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResponse, RpcError>>;

/// Creates the clients of one group.
pub(crate) struct ClientFactory {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
}

impl ClientFactory {
    pub(crate) fn new(peers: Arc<Peers>, replica: Arc<Replica>) -> Self {
        Self { peers, replica }
    }

    fn client(&self, target: Voter, peer: &Peer, is_unary: bool) -> Client {
        Client {
            channel: self.peers.channel(&peer.address).map_err(|error| AnyError::new(&error)),
            link: self.peers.link(target),
            group: self.replica.group().get(),
            is_unary,
            request_timeout: self.peers.options().request_timeout,
            transfer_idle_timeout: self.peers.options().transfer_idle_timeout,
            replica: Arc::clone(&self.replica),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for ClientFactory {
    type Network = Client;

    async fn new_client(&mut self, target: Voter, peer: &Peer) -> Client {
        self.client(target, peer, false)
    }

    async fn new_heartbeat_client(&mut self, target: Voter, peer: &Peer) -> Client {
        self.client(target, peer, true)
    }
}

/// Sends one group's Raft messages to one peer. Every transport error is reported as [`Unreachable`], because openraft
/// backs off only after that error and retries all others at once.
pub(crate) struct Client {
    /// The channel to the peer, or the error if its address is invalid.
    channel: Result<Channel, AnyError>,
    /// The cluster, sender and receiver that every frame names.
    link: Link,
    group: u64,
    /// Whether appends are unary calls instead of a stream. True for the heartbeat client.
    is_unary: bool,
    request_timeout: Duration,
    transfer_idle_timeout: Duration,
    replica: Arc<Replica>,
}

pub(super) fn unreachable<E: std::error::Error + 'static>(error: &E) -> Unreachable<TypeConfig> {
    Unreachable::new(error)
}

pub(super) fn status_error(status: Status) -> RpcError {
    RPCError::Unreachable(unreachable(&status))
}

pub(super) fn timeout_error(what: &'static str) -> RpcError {
    RPCError::Unreachable(unreachable(&AnyError::error(format!("{what} timed out"))))
}

pub(super) fn malformed_response(error: DecodeError) -> RpcError {
    RPCError::Unreachable(unreachable(&error))
}

pub(super) fn stub(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(PEER_BYTES_MAX)
        .max_encoding_message_size(PEER_BYTES_MAX)
}

/// Returns a gRPC client for the peer at `address`.
pub(super) fn stub_for(peers: &Peers, address: &str) -> Result<RaftClient<Channel>, Status> {
    peers.channel(address).map(stub).map_err(|error| Status::unavailable(error.to_string()))
}

impl Client {
    fn channel(&self) -> Result<Channel, RpcError> {
        self.channel.clone().map_err(|error| RPCError::Unreachable(unreachable(&error)))
    }

    fn stub(&self) -> Result<RaftClient<Channel>, RpcError> {
        self.channel().map(stub)
    }

    fn frame(&self, data: Bytes) -> Frame {
        Frame { link: Some(self.link.clone()), group: self.group, data }
    }

    async fn call<T>(
        &self,
        what: &'static str,
        ttl: Duration,
        call: impl Future<Output = Result<Response<Frame>, Status>>,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<T, RpcError> {
        match timeout(ttl, call).await {
            Ok(Ok(response)) => decode(response.into_inner().data).map_err(malformed_response),
            Ok(Err(status)) => Err(status_error(status)),
            Err(_) => Err(timeout_error(what)),
        }
    }

    async fn append_once<'s>(
        &'s self,
        request: AppendRequest,
        ttl: Duration,
    ) -> Result<AppendResults<'s>, RpcError> {
        let mut stub = self.stub()?;
        let frame = self.frame(codec::encode_append(&request).concat());
        let answer = self.call("heartbeat", ttl, stub.append(frame), codec::decode_append_response).await?;
        Ok(stream::iter([Ok(answer)]).boxed())
    }

    fn append_target(&self) -> Result<AppendTarget, RpcError> {
        Ok(AppendTarget {
            channel: self.channel()?,
            frame: self.frame(Bytes::new()),
            replica: Arc::clone(&self.replica),
            request_timeout: self.request_timeout,
        })
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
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
        let this: &'s Self = self;
        Box::pin(async move {
            // openraft's backoff sleeps inside `input`. Connecting before the first request was taken from it would
            // never back off, and reconnect to a dead peer in a hot loop.
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            if this.is_unary {
                return this.append_once(first, option.hard_ttl()).await;
            }
            Ok(AppendStream::open(this.append_target()?, first, input).await?.responses().boxed())
        })
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let mut stub = self.stub()?;
        let frame = self.frame(codec::encode_vote_request(&request));
        self.call("a vote", option.hard_ttl(), stub.vote(frame), codec::decode_vote_response).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let mut stub = self.stub()?;
        let frame = self.frame(codec::encode_vote_request(&request));
        self.call("a pre-vote", option.hard_ttl(), stub.pre_vote(frame), codec::decode_vote_response).await
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let mut stub = self.stub()?;
        let frame = self.frame(codec::encode_transfer(&request));
        let call = stub.transfer_leader(frame);
        self.call("a leadership transfer", option.hard_ttl(), call, codec::decode_transfer_response).await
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
        let stub = match &self.channel {
            Ok(channel) => stub(channel.clone()),
            Err(error) => return Err(StreamingError::Unreachable(unreachable(error))),
        };
        // openraft resumes replication after this entry, even if the snapshot that is sent is newer.
        let last = snapshot.meta.last_log_id.as_ref().map(log_id);
        let header = |meta: &SnapshotMeta| quorate_wire::peer::SnapshotHeader {
            link: Some(self.link.clone()),
            group: self.group,
            vote: codec::encode_vote(&vote).into(),
            meta: codec::encode_snapshot_meta(meta).into(),
        };
        let sending = send_snapshot(stub, header, last, &self.replica, self.transfer_idle_timeout);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    tracing::warn!(group = self.group, %error, "failed to send a snapshot");
                    Err(StreamingError::Unreachable(unreachable(&error)))
                }
            },
        }
    }
}
