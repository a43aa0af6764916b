//! A *link* is an ordered channel to a group's leader. The forwarder sends this node's operations over it,
//! and they arrive in the leader's batcher. If this node leads, the link goes to its own batcher. Otherwise
//! it is a gRPC stream to the leader.

use crate::data::batcher::{Batcher, LinkResponse, Outcome, ReplyTo, Submission};
use quorate_consensus::Leadership;
use quorate_consensus::spawn_supervised;
use quorate_machine::Envelope;
use quorate_types::{BootId, Refusal, Rope, Voter};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// Where the leader is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// This node leads.
    Local,
    /// Another node leads.
    Remote {
        /// The leader's node ID and incarnation.
        leader: Voter,
    },
}

/// Finds a group's leader and opens links to it. Tests replace it with a fake.
pub(crate) trait Routes: Send + Sync + 'static {
    /// Returns the route to the leader, or `None` while no leader is known.
    fn route(&self) -> Option<Route>;

    /// Returns the highest boot ID among this node's sessions in the local replica. A new session needs a higher one.
    fn newest_boot(&self) -> Option<BootId>;

    /// Returns the version of the local replica's state machine.
    fn machine_version(&self) -> u32;

    /// Returns a watch that is notified whenever the route may have changed.
    fn changed(&self) -> watch::Receiver<Leadership>;

    /// Opens a link without blocking. Its events carry the ID `link`. Later failures are reported through
    /// [`LinkEvents::broken`].
    fn open(&self, route: &Route, link: u64, events: LinkEvents) -> Link;
}

/// The channels on which links report to the forwarder. Responses have their own channel, because batchers send them
/// directly and know nothing about link failures.
#[derive(Clone, Debug)]
pub(crate) struct LinkEvents {
    /// Responses to operations. The number of operations in flight bounds this channel.
    pub(crate) answers: mpsc::UnboundedSender<LinkResponse>,
    /// The ID of a failed link, and the reason. At most one event per link.
    pub(crate) broken: mpsc::UnboundedSender<(u64, Refusal)>,
}

/// An operation as it is sent on a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// The ID by which the forwarder matches the response to this request.
    pub(crate) id: u64,
    /// The operation with its session and sequence number.
    pub(crate) envelope: Envelope,
    /// The operation's payloads.
    pub(crate) fragment: Rope,
}

/// An open link: a task that sends operations to the leader in order. Dropping the link stops the task.
pub(crate) struct Link {
    /// Larger than the limit on operations in flight, so it is never full while the link works.
    pub(super) requests: mpsc::Sender<Request>,
    /// Aborts the link's task on drop.
    pub(super) _task: TaskGuard,
}

impl Link {
    /// Opens a link to this node's batcher. While the batcher is full, operations wait in the link.
    pub(super) fn local(batcher: Batcher, link: u64, events: LinkEvents, in_flight_ops_max: usize) -> Self {
        let (requests, mut receiver) = mpsc::channel(in_flight_ops_max + 1);
        let task = async move {
            while let Some(Request { id, envelope, fragment }) = receiver.recv().await {
                let reply = ReplyTo { link, id, answers: events.answers.clone(), window_permit: None };
                batcher.submit(Submission { envelope, fragment, reply }).await;
            }
        };
        Self { requests, _task: TaskGuard(spawn_supervised("forwarding link", task)) }
    }

    /// Sends an operation after all earlier ones.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the link is broken or full. The operation was not sent, and the link must be dropped.
    pub(crate) fn send(&self, request: Request) -> Result<(), Refusal> {
        self.requests.try_send(request).map_err(|_| link_lost())
    }
}

pub(super) fn link_lost() -> Refusal {
    Refusal::new(quorate_types::Reason::Unavailable, "the stream to the group's leader broke")
}

/// Aborts a task when dropped.
#[derive(Debug)]
pub(crate) struct TaskGuard(pub(crate) JoinHandle<()>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Wraps an outcome as a response on a link.
pub(super) fn link_response(link: u64, id: u64, outcome: Outcome) -> LinkResponse {
    LinkResponse { link, id, outcome, window_permit: None }
}
