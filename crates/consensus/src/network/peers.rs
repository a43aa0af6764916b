//! The channels to other nodes, and the validation of links.
//!
//! Every Raft request carries a *link*: the cluster id, the sender and the intended receiver. A node refuses
//! requests for another cluster, node or incarnation. A node gets a new incarnation with each new data
//! directory.

use super::client::stub;
use crate::options::ConsensusOptions;
use crate::tick_schedule::TickSchedule;
use parking_lot::Mutex;
use quorate_types::{ClusterId, NodeId, Reason, Refusal, Voter};
use quorate_wire::peer::{IdleGroup, IdleGroups, Link};
use quorate_wire::{Dial, LogLimit, Traffic, member, node_channel, status_of, voter};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Once};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

/// The most snapshots that this node sends to one learner at a time. More would share a slow network, until none of them arrived
/// before the log had moved on.
const TRANSFERS_PER_LEARNER_MAX: usize = 2;

/// This node's identity and its channels to each peer, shared by all groups.
pub(crate) struct Peers {
    pub(crate) me: Voter,
    cluster: ClusterId,
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) options: Arc<ConsensusOptions>,
    /// The schedule on which all groups of this node send heartbeats.
    pub(crate) tick_schedule: TickSchedule,
    /// The number of groups on this node, as of the last heartbeats.
    pub(crate) group_count: AtomicUsize,
    append_connections: Arc<Semaphore>,
    limit_warning: Once,
    /// Limits the warnings about requests that cannot be decoded, because their sender retries at once.
    pub(super) malformed_requests: LogLimit,
    channels: Mutex<BTreeMap<(NodeId, Traffic), Channel>>,
    transfers: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Peers {
    pub(crate) fn new(me: Voter, cluster: ClusterId, dial: Arc<dyn Dial>, options: ConsensusOptions) -> Self {
        Self {
            me,
            cluster,
            dial,
            append_connections: Arc::new(Semaphore::new(options.append_connections_max)),
            limit_warning: Once::new(),
            group_count: AtomicUsize::new(0),
            malformed_requests: LogLimit::per_second(1),
            options: Arc::new(options),
            tick_schedule: TickSchedule::start(),
            channels: Mutex::default(),
            transfers: Mutex::default(),
        }
    }

    /// Counts a connection against [`ConsensusOptions::append_connections_max`] until the result is dropped.
    pub(super) fn reserve_append_connection(&self) -> io::Result<OwnedSemaphorePermit> {
        Arc::clone(&self.append_connections).try_acquire_owned().map_err(|_| {
            self.limit_warning.call_once(|| {
                tracing::warn!(
                    limit = self.options.append_connections_max,
                    "no connection is left for some groups, so they replicate and fail over more slowly: \
                     raise the open file limit, or add nodes"
                );
            });
            io::Error::other("this node has reached its limit on append connections")
        })
    }

    /// Waits until a snapshot may be sent to a learner. The transfer counts until the result is dropped.
    pub(super) async fn reserve_transfer(&self, learner: NodeId) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(TRANSFERS_PER_LEARNER_MAX));
        let transfers = Arc::clone(self.transfers.lock().entry(learner).or_insert_with(new));

        // The semaphore is never closed.
        transfers.acquire_owned().await.ok()
    }

    /// Returns the channel to a node, creating it on first use. It reconnects automatically.
    pub(crate) fn channel(&self, node: NodeId, traffic: Traffic) -> Channel {
        let new = || node_channel(Arc::clone(&self.dial), node, &self.options.channel.for_traffic(traffic));

        self.channels.lock().entry((node, traffic)).or_insert_with(new).clone()
    }

    /// Returns the groups that `target` confirms, or `None` if it does not answer within a lease.
    pub(crate) async fn shared_heartbeat(
        &self,
        target: Voter,
        groups: Vec<IdleGroup>,
    ) -> Option<Vec<IdleGroup>> {
        let mut client = stub(self.channel(target.node, Traffic::Control));
        let call = client.shared_heartbeat(IdleGroups { link: Some(self.link(target)), groups });

        Some(timeout(self.options.election_timeout_max, call).await.ok()?.ok()?.into_inner().groups)
    }

    /// Returns the link from this node to `target`.
    pub(crate) fn link(&self, target: Voter) -> Link {
        Link {
            cluster_id: self.cluster.to_string(),
            source: Some(member(self.me)),
            target: Some(member(target)),
        }
    }

    /// Checks that a request is addressed to this cluster, node and incarnation.
    ///
    /// The sender's incarnation is not checked against the membership, because a replica that was offline may know only
    /// an earlier incarnation of its current leader. Once an earlier incarnation is removed from the membership, Raft
    /// does not count its votes and acknowledgements.
    pub(crate) fn check_link(&self, link: Option<&Link>) -> Result<(), Status> {
        let link = link.ok_or_else(missing_link)?;
        let (me, ours, theirs) = (self.me, self.cluster, &link.cluster_id);
        if ClusterId::parse(theirs) != Some(ours) {
            let text = format!("the frame is for cluster {theirs:?}, this node belongs to {ours}");
            return Err(refuse(Reason::WrongCluster, text));
        }
        let target = link.target.as_ref().map(voter).ok_or_else(missing_link)?;
        if target != me {
            let text = format!(
                "the frame is for {target}, but this node is {me}, which has a different data directory"
            );
            return Err(refuse(Reason::WrongIncarnation, text));
        }
        Ok(())
    }
}

/// Returns the status for a frame whose link is missing or incomplete.
pub(super) fn missing_link() -> Status {
    refuse(Reason::InvalidArgument, "the frame does not name its sender and receiver".to_owned())
}

fn refuse(reason: Reason, error: String) -> Status {
    tracing::debug!(%error, "frame refused");
    status_of(&Refusal::new(reason, error))
}
