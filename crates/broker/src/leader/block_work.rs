//! The parts shared by all background tasks in which a leader works on stored messages.
//!
//! The state machine never reads stored messages, so the leader reads them: to find the messages that match a new
//! queue, to copy the messages that compaction retains, and to merge small log entries. The leader proposes the
//! result. The state machine accepts it only if the data that the leader read has not changed since.
//!
//! A *step* is one bounded round of reading and proposing.

use crate::cluster::health::Health;
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::liveness::Liveness;
use crate::cluster::peers::Peers;
use crate::cluster::serving::Serving;
use crate::data::delivery::MessageSource;
use crate::data::gateway::Gateway;
use crate::limits::pressure::Pressure;
use crate::observe::metrics::DataMetrics;
use crate::vhost::links::LinkServices;
use futures::future::join_all;
use quorate_consensus::Group;
use quorate_machine::{Machine, Op};
use quorate_types::{Millis, Reason, Refusal, Rope, VhostName};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::sleep;

/// The delay after a failed step.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The parts of a node that a leader's tasks use, and that its status reports on.
pub(crate) struct NodeParts {
    pub(crate) serving: Serving,
    pub(crate) peers: Peers,
    pub(crate) leader_clock: LeaderClock,
    pub(crate) liveness: Liveness,
    pub(crate) health: Arc<Health>,
    pub(crate) pressure: Arc<Pressure>,
    pub(crate) metrics: DataMetrics,
    pub(crate) links: Arc<LinkServices>,
}

/// One term in which this node leads a group.
pub(super) struct LeaderTerm {
    pub(super) gateway: Gateway,
    pub(super) parts: Arc<NodeParts>,
    pub(super) group: Group,
    /// The Raft term.
    pub(super) number: u64,
    /// The messages of the local replica.
    pub(super) messages: Arc<dyn MessageSource>,
}

impl LeaderTerm {
    /// The virtual host of the group.
    pub(super) fn vhost(&self) -> Result<VhostName, Refusal> {
        self.gateway
            .vhost_of(self.group.id())
            .ok_or_else(|| Refusal::new(Reason::NotReady, "this node does not know the virtual host yet"))
    }

    /// The log time that an entry would get now.
    pub(super) fn now(&self) -> Millis {
        let voters = self.group.voting_nodes();
        let last = self.group.read(Machine::now);
        self.parts.leader_clock.timestamp_at_least(
            self.group.id(),
            self.number,
            &voters,
            self.gateway.me().node,
            last,
        )
    }

    /// Returns whether this node is stopping, or no longer leads the group in this term.
    pub(super) fn has_ended(&self) -> bool {
        !self.group.leadership().borrow().is_leader_in(self.number) || self.gateway.stopping().is_cancelled()
    }

    /// Returns whether the group, this node, or the nodes that a majority of the group needs, use too much memory.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.parts.pressure.is_short_of_memory(self.group.id())
    }

    /// Runs `step`, which reads messages, and proposes its operations concurrently. Returns whether there were any.
    /// After a failure it pauses and returns `None`. Some of the operations may have been applied even then.
    pub(super) async fn run_step(&self, step: impl Future<Output = StepResult>) -> Option<bool> {
        // Reading takes the state machine's lock. Yield so that entries can be applied between steps.
        yield_now().await;
        let result = self.read_and_propose(step).await;
        if let Err(refusal) = &result {
            tracing::debug!(group = %self.group.id(), %refusal, "background work on stored messages failed: retrying");
            sleep(RETRY_AFTER).await;
        }
        result.ok()
    }

    async fn read_and_propose(&self, step: impl Future<Output = StepResult>) -> Result<bool, Refusal> {
        let proposals = step.await?;
        let has_proposed = !proposals.is_empty();
        let propose = |p: Proposal| self.gateway.propose_with_fragment(self.group.id(), p.op, p.fragment);
        let answers = join_all(proposals.into_iter().map(propose)).await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))?;
        Ok(has_proposed)
    }
}

/// The operations that one step proposes, or the reason why a block could not be read. Empty if there is no work.
pub(super) type StepResult = Result<Vec<Proposal>, Refusal>;

/// An operation that a leader proposes.
pub(super) struct Proposal {
    pub(super) op: Op,
    /// The encoded messages that the operation stores. Empty for an operation without messages.
    pub(super) fragment: Rope,
}
