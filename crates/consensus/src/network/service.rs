//! The service that peers' clients call.

use super::find::find_entry;
use super::peers::WrongLink;
use super::receive::{Receiver, receive_snapshot};
use super::send::send_current_snapshot;
use crate::codec::{self, Malformed};
use crate::group::Group;
use crate::registry::Groups;
use crate::repair::is_waiting;
use crate::type_config::{Raft, log_id};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, future, stream};
use quorate_types::{GroupId, LogId, Reason, Refusal};
use quorate_wire::peer::raft_server::{self, RaftServer};
use quorate_wire::peer::{
    FindEntryRequest, FindEntryResponse, Frame, SnapshotFrame, SnapshotReply, snapshot_frame,
};
use quorate_wire::{PEER_BYTES_MAX, status_of, voter as voter_of};
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// Hands peers' frames to the groups that they are for; refuses those of another cluster or for another incarnation.
#[derive(Clone)]
pub struct RaftService {
    groups: Arc<Groups>,
}

impl RaftService {
    pub(crate) fn server(groups: Arc<Groups>) -> RaftServer<Self> {
        RaftServer::new(Self { groups })
            .max_decoding_message_size(PEER_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX)
    }

    /// The group that a frame is for.
    fn group_of(&self, frame: &Frame) -> Result<Group, Status> {
        self.groups.peers().check(frame.link.as_ref()).map_err(wrong_link)?;
        self.groups.get(GroupId::new(frame.group)).ok_or_else(|| no_group(frame.group))
    }
}

/// The Raft that is to vote for somebody whose log ends with `last`. A replica that has not come as far yet as one that was here
/// before does not know what that one helped to confirm: it votes for nobody who has less than that had (Raft §5.4.1).
fn voter(group: &Group, last: Option<LogId>) -> Result<&Raft, Status> {
    match group.replica().storage().owed().filter(|had| last < Some(*had)) {
        Some(had) => Err(Status::unavailable(format!(
            "this node has had group {} up to {had} once: it votes for nobody who has less",
            group.id()
        ))),
        None => Ok(group.raft()),
    }
}

fn no_group(id: u64) -> Status {
    Status::unavailable(format!("group {id} does not run on this node"))
}

fn wrong_link(error: WrongLink) -> Status {
    tracing::debug!(%error, "frame refused");
    let reason = match error {
        WrongLink::Missing => Reason::InvalidArgument,
        WrongLink::Cluster { .. } => Reason::WrongCluster,
        WrongLink::Target { .. } => Reason::WrongIncarnation,
    };
    status_of(&Refusal::new(reason, error.to_string()))
}

fn malformed(error: Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The replica has ended, or is about to.
fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// An answer on the connection that the question came on needs no link.
fn answer(data: Bytes) -> Frame {
    Frame { link: None, group: 0, data }
}

type FrameStream = BoxStream<'static, Result<Frame, Status>>;

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    type StreamAppendStream = FrameStream;
    type SnapshotStream = BoxStream<'static, Result<SnapshotReply, Status>>;

    async fn stream_append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<FrameStream>, Status> {
        let mut frames = request.into_inner();
        // The first frame names the group; openraft's own stream does the rest.
        let first = frames.message().await?.ok_or_else(|| Status::invalid_argument("an empty stream"))?;
        let group = self.group_of(&first)?;
        let raft = group.raft().clone();
        let requests = requests(self.clone(), group, first, frames);
        let answers = raft.stream_append(requests).map(|result| match result {
            Ok(result) => Ok(answer(codec::encode_append_response(&result))),
            Err(fatal) => Err(stopped(fatal)),
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn append(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let append = codec::decode_append(frame.data).map_err(malformed)?;
        group.hear(append.vote.leader_id.term, append.vote.leader_id.voted_for);
        let previous = append.prev_log_id;
        let last = append.entries.last().map(|entry| entry.log_id).or(previous);
        let result = group.raft().append_entries(append).await.map_err(stopped)?;
        if result.is_conflict() && previous.is_none() {
            // Nothing comes before the beginning: nothing can conflict with it.
            return Err(Status::internal("a conflict before the first entry"));
        }
        let result = result.into_stream_result(previous, last);
        Ok(Response::new(answer(codec::encode_append_response(&result))))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let vote = codec::decode_vote_request(frame.data).map_err(malformed)?;
        let raft = voter(&group, vote.last_log_id.as_ref().map(log_id))?;
        let response = raft.vote(vote).await.map_err(stopped)?;
        Ok(Response::new(answer(codec::encode_vote_response(&response))))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let vote = codec::decode_vote_request(frame.data).map_err(malformed)?;
        let raft = voter(&group, vote.last_log_id.as_ref().map(log_id))?;
        let response = raft.pre_vote(vote).await.map_err(stopped)?;
        Ok(Response::new(answer(codec::encode_vote_response(&response))))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let transfer = codec::decode_transfer(frame.data).map_err(malformed)?;
        // It is to stand with what it has itself.
        let raft = voter(&group, group.replica().storage().last())?;
        let response = raft.handle_transfer_leader(transfer).await.map_err(stopped)?;
        Ok(Response::new(answer(codec::encode_transfer_response(&response))))
    }

    async fn send_snapshot(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.group_of(&frame)?;
        let to = frame.link.and_then(|link| link.source).map(|source| voter_of(&source));
        let to = to.ok_or_else(|| wrong_link(WrongLink::Missing))?;
        let address = group.members().addresses.get(&to).cloned();
        let address = address.ok_or_else(|| Status::failed_precondition(format!("{to} is no member")))?;
        send_current_snapshot(self.groups.peers(), group.replica(), to, &address).await.map_err(stopped)?;
        Ok(Response::new(answer(Bytes::new())))
    }

    async fn find_entry(
        &self,
        request: Request<FindEntryRequest>,
    ) -> Result<Response<FindEntryResponse>, Status> {
        let request = request.into_inner();
        self.groups.peers().check(request.link.as_ref()).map_err(wrong_link)?;
        find_entry(self.groups.storage(), &request).await.map(Response::new).map_err(stopped)
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotFrame>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.and_then(|frame| frame.frame);
        let Some(snapshot_frame::Frame::Header(header)) = first else {
            return Err(Status::invalid_argument("a snapshot begins with a header"));
        };
        self.groups.peers().check(header.link.as_ref()).map_err(wrong_link)?;
        let id = GroupId::new(header.group);
        let receiver = if let Some(group) = self.groups.get(id) {
            Receiver::Running { raft: group.raft().clone(), replica: Arc::clone(group.replica()) }
        } else if is_waiting(&self.groups, id).await {
            Receiver::Damaged { groups: Arc::clone(&self.groups), storage: self.groups.storage().group(id) }
        } else {
            return Err(no_group(header.group));
        };
        let (replies, queue) = mpsc::channel(1);
        let idle = self.groups.peers().options().transfer_idle_timeout;
        tokio::spawn(receive_snapshot(receiver, header, frames, replies, idle));
        let queue =
            stream::unfold(queue, |mut queue| async move { queue.recv().await.map(|reply| (reply, queue)) });
        Ok(Response::new(queue.boxed()))
    }
}

/// The append requests in `first` and `frames`, until one of them is not for this node or not understood: then the
/// stream ends, and the leader opens another.
fn requests(
    service: RaftService,
    group: Group,
    first: Frame,
    frames: Streaming<Frame>,
) -> impl Stream<Item = codec::AppendRequest> + Send + 'static {
    let id = first.group;
    let open = Open(group);
    stream::once(future::ready(Ok(first))).chain(frames).map_while_ok(move |frame: Frame| {
        if frame.group != id || service.groups.peers().check(frame.link.as_ref()).is_err() {
            return None;
        }
        codec::decode_append(frame.data)
            .inspect(|append| open.0.hear(append.vote.leader_id.term, append.vote.leader_id.voted_for))
            .inspect_err(|error| tracing::warn!(group = id, %error, "append not understood"))
            .ok()
    })
}

/// A stream of requests to a group, which hears of its end.
struct Open(Group);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.signs().broke();
    }
}

/// Ends a stream at the first error or refusal.
trait MapWhileOk: Stream<Item = Result<Frame, Status>> + Sized {
    fn map_while_ok<T>(self, mut map: impl FnMut(Frame) -> Option<T> + Send) -> impl Stream<Item = T> + Send
    where
        Self: Send,
        T: Send,
    {
        self.map(move |frame| frame.ok().and_then(&mut map))
            .take_while(|item| future::ready(item.is_some()))
            .filter_map(future::ready)
    }
}

impl<S: Stream<Item = Result<Frame, Status>>> MapWhileOk for S {}
