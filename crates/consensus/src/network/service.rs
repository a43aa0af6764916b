//! The server side of the gRPC service `quorate.peer.v1.Raft`.
//!
//! Each request names its group and carries a link, as [`super::peers`] describes.

use super::client::Client;
use super::peers::missing_link;
use super::repair_requests::find_entry;
use super::snapshot_receiver::{InstallTarget, receive_snapshot};
use crate::codec::{self, DecodeError};
use crate::group::Group;
use crate::heartbeats;
use crate::registry::RegistryState;
use crate::repair::is_blocked_by_damage;
use crate::type_config::{Raft, log_id, raft_log_id};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::async_runtime::WatchReceiver;
use quorate_types::{GroupId, LogId};
use quorate_wire::peer::raft_server::{self, RaftServer};
use quorate_wire::peer::{
    FindEntryRequest, FindEntryResponse, Frame, IdleGroups, SnapshotFrame, SnapshotReply, snapshot_frame,
};
use quorate_wire::{PEER_BYTES_MAX, voter as voter_of};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Passes Raft messages from peers to their groups. Refuses messages for another cluster or incarnation.
#[derive(Clone)]
pub struct RaftService {
    pub(crate) registry: Arc<RegistryState>,
}

impl RaftService {
    /// Returns the gRPC server. The peer port must also pass connections to [`Self::accept_appends`].
    pub fn into_server(self) -> RaftServer<Self> {
        RaftServer::new(self)
            .max_decoding_message_size(PEER_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX)
    }

    /// Checks a frame's link and returns its group.
    pub(super) fn group_of(&self, frame: &Frame) -> Result<Group, Status> {
        self.registry.peers.check_link(frame.link.as_ref())?;
        self.registry.get(GroupId::new(frame.group)).ok_or_else(|| no_group(frame.group))
    }

    /// Refuses the request of a leader that has replaced an entry which this replica has applied. That can only happen if
    /// another node has lost committed entries without noticing. openraft would skip the leader's entry and acknowledge it.
    ///
    /// Also refuses a [rival](Group::take_rival). That may be the leader without a majority, so it proves no divergence yet.
    pub(super) fn check_not_diverged(
        &self,
        group: &Group,
        append: &codec::AppendRequest,
    ) -> Result<(), Status> {
        if group.replica().rivals.detect(&append.vote) {
            return Err(no_group(group.id().get()));
        }

        let is_current = append.vote.leader_id.term >= group.leadership().borrow().term;
        let mut ids = append.prev_log_id.iter().chain(append.entries.iter().map(|entry| &entry.log_id));
        if is_current && ids.any(|id| group.replica().has_applied_other_than(log_id(id))) {
            self.registry.report_divergence(group.id());
            return Err(no_group(group.id().get()));
        }
        Ok(())
    }

    /// Checks the link of a unary request, and returns its group and its decoded message.
    fn accept<T>(
        &self,
        request: Request<Frame>,
        decode: fn(Bytes) -> Result<T, DecodeError>,
    ) -> Result<(Group, T), Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        Ok((group, decode(frame.data).map_err(|error| Status::invalid_argument(error.to_string()))?))
    }
}

/// Returns the group's Raft instance if it may vote for a candidate whose log ends at `last`.
///
/// An earlier replica of the group, since removed from this node, may have helped to commit entries that the current
/// replica does not have yet. Until the current replica has caught up, it refuses candidates whose log is behind that
/// of the removed replica (Raft §5.4.1).
fn raft_if_eligible(group: &Group, last: Option<LogId>) -> Result<&Raft, Status> {
    match group.replica().storage.catch_up_target().filter(|required| last < Some(*required)) {
        Some(required) => Err(Status::unavailable(format!(
            "this node once had the log of group {} up to {required}, and does not vote for a candidate that is behind it",
            group.id()
        ))),
        None => Ok(group.raft()),
    }
}

fn no_group(id: u64) -> Status {
    Status::unavailable(format!("group {id} does not run on this node"))
}

/// The status for a replica that has stopped or is stopping.
fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Builds a response frame. It needs no link, because it returns on the connection of the request.
fn response_frame(data: Bytes) -> Frame {
    Frame { link: None, group: 0, data }
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    type SnapshotStream = BoxStream<'static, Result<SnapshotReply, Status>>;

    async fn append(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (group, append) = self.accept(request, codec::decode_append)?;
        self.check_not_diverged(&group, &append)?;
        group.record_leader_contact(append.vote);

        let result = group.raft().append_entries(append).await.map_err(stopped)?;
        Ok(Response::new(response_frame(codec::encode_append_response(&result))))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (group, vote) = self.accept(request, codec::decode_vote_request)?;
        let raft = raft_if_eligible(&group, vote.last_log_id.as_ref().map(log_id))?;
        let response = raft.vote(vote).await.map_err(stopped)?;
        Ok(Response::new(response_frame(codec::encode_vote_response(&response))))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (group, vote) = self.accept(request, codec::decode_vote_request)?;
        let raft = raft_if_eligible(&group, vote.last_log_id.as_ref().map(log_id))?;
        let own_vote = raft.server_metrics().borrow_watched().vote;

        // A leader that campaigns has given up its lease.
        let is_leased = vote.vote.leader_id.voted_for != own_vote.leader_id.voted_for
            && group.idleness().holds_lease(own_vote.leader_id.term);
        let response = if is_leased {
            codec::VoteResponse::new(own_vote, group.replica().storage.last().map(raft_log_id), false)
        } else {
            raft.pre_vote(vote).await.map_err(stopped)?
        };
        Ok(Response::new(response_frame(codec::encode_vote_response(&response))))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (group, transfer) = self.accept(request, codec::decode_leader_transfer)?;
        // This replica would be the candidate, so check its own log.
        let raft = raft_if_eligible(&group, group.replica().storage.last())?;
        let response = raft.handle_transfer_leader(transfer).await.map_err(stopped)?;
        Ok(Response::new(response_frame(codec::encode_transfer_response(&response))))
    }

    async fn shared_heartbeat(&self, request: Request<IdleGroups>) -> Result<Response<IdleGroups>, Status> {
        let IdleGroups { link, mut groups } = request.into_inner();
        self.registry.peers.check_link(link.as_ref())?;
        let leader = voter_of(&link.and_then(|link| link.source).ok_or_else(missing_link)?);

        groups.retain(|position| heartbeats::receive(&self.registry, leader, *position));
        Ok(Response::new(IdleGroups { link: None, groups }))
    }

    async fn send_snapshot(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let to = frame.link.and_then(|link| link.source).map(|source| voter_of(&source));
        let to = to.ok_or_else(missing_link)?;
        if !group.members().contains(to) {
            return Err(Status::failed_precondition(format!("{to} is not a member")));
        }

        // The caller asks for a snapshot: it cannot start, because it has a damaged entry that this replica has purged.
        let replica = group.replica();
        let client = Client::new(&self.registry.peers, replica, to);
        let vote = || replica.storage.vote().unwrap_or_default();
        client.send_snapshot(replica.applied_state().0, vote).await.map_err(stopped)?;
        Ok(Response::new(response_frame(Bytes::new())))
    }

    async fn find_entry(
        &self,
        request: Request<FindEntryRequest>,
    ) -> Result<Response<FindEntryResponse>, Status> {
        let request = request.into_inner();
        self.registry.peers.check_link(request.link.as_ref())?;
        find_entry(&self.registry.storage, &request).await.map(Response::new).map_err(stopped)
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotFrame>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.and_then(|frame| frame.frame);
        let Some(snapshot_frame::Frame::Header(header)) = first else {
            return Err(Status::invalid_argument("a snapshot must begin with a header"));
        };
        self.registry.peers.check_link(header.link.as_ref())?;
        let id = GroupId::new(header.group);
        let receiver = if let Some(group) = self.registry.get(id) {
            InstallTarget::Running(group)
        } else if is_blocked_by_damage(&self.registry, id).await {
            let storage = self.registry.storage.group(id);
            InstallTarget::Damaged { registry: Arc::clone(&self.registry), storage }
        } else {
            return Err(no_group(header.group));
        };
        let (replies, queue) = mpsc::channel(1);
        let idle_timeout = self.registry.peers.options.transfer_idle_timeout;
        tokio::spawn(receive_snapshot(receiver, header, frames, replies, idle_timeout));
        Ok(Response::new(ReceiverStream::new(queue).boxed()))
    }
}
