//! The interface through which the batcher proposes log entries to Raft. Tests replace it with a fake.

use crate::cluster::leader_clock::LeaderClock;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_consensus::{Group, ProposeError, RecurringWork};
use quorate_machine::{Op, Reply, VhostOp};
use quorate_types::{Millis, NodeId, Reason, Refusal};
use tokio::sync::oneshot;

/// An entry that was proposed to Raft.
pub(crate) struct Proposed {
    /// Resolves when the leader has synced the entry to its own disk, or when that can no longer happen.
    pub(crate) flushed: oneshot::Receiver<()>,
    /// Resolves to one reply per operation when this node has applied the entry, or to a retryable refusal if the
    /// outcome is unknown.
    pub(crate) outcome: BoxFuture<'static, Result<Vec<Reply>, Refusal>>,
}

/// The operations of a Raft group that the batcher uses.
pub(crate) trait Proposer: Send + Sync + 'static {
    /// Checks that this node leads the group and may therefore propose.
    ///
    /// # Errors
    /// A retryable refusal to return to the sender if this node is not the leader.
    fn check_leader(&self) -> Result<(), Refusal>;

    /// Returns how many operations from the start of `ops` fit into an entry with `steps_max` steps of work
    /// ([`quorate_types::Limits::steps_max`]). May block while an entry is being applied.
    fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize;

    /// See [`quorate_machine::VhostState::can_wait`]. May block while an entry is being applied.
    fn can_wait(&self, op: &VhostOp) -> bool;

    /// Returns the leader's timestamp for the next entry.
    fn timestamp(&self) -> Millis;

    /// Proposes an entry, ordered after all earlier proposals. `has_block` is true if the entry contains message
    /// payloads.
    fn propose(&self, entry: Bytes, has_block: bool) -> BoxFuture<'_, Result<Proposed, Refusal>>;
}

/// The [`Proposer`] for a real Raft group.
pub(crate) struct GroupProposer {
    pub(crate) group: Group,
    /// Provides the timestamps.
    pub(crate) clock: LeaderClock,
    pub(crate) me: NodeId,
    /// Sizing an entry can route its messages, which takes as long as applying it.
    pub(crate) sizing: RecurringWork,
}

/// Converts a Raft proposal error to a retryable refusal.
fn to_refusal(error: ProposeError) -> Refusal {
    let reason = match &error {
        ProposeError::NotLeader { .. } => Reason::NotLeader,
        ProposeError::Unknown { .. } | ProposeError::NoQuorum { .. } => Reason::NoQuorum,
        ProposeError::Stopped { .. } => Reason::Unavailable,
    };
    Refusal::new(reason, error.to_string())
}

impl Proposer for GroupProposer {
    fn check_leader(&self) -> Result<(), Refusal> {
        if self.group.leadership().borrow().is_leader {
            return Ok(());
        }
        Err(Refusal::new(Reason::NotLeader, format!("this node does not lead group {}", self.group.id())))
    }

    fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize {
        self.sizing.run(|| self.group.read(|machine| machine.operations_within(ops, steps_max)))
    }

    fn can_wait(&self, op: &VhostOp) -> bool {
        self.group.read(|machine| machine.vhost().is_some_and(|vhost| vhost.can_wait(op)))
    }

    fn timestamp(&self) -> Millis {
        let term = self.group.leadership().borrow().term;
        let voters = self.group.voting_nodes();
        self.clock.timestamp(self.group.id(), term, &voters, self.me)
    }

    fn propose(&self, entry: Bytes, has_block: bool) -> BoxFuture<'_, Result<Proposed, Refusal>> {
        Box::pin(async move {
            let proposal = self.group.propose(entry, has_block).await.map_err(to_refusal)?;
            let outcome =
                async move { proposal.outcome.await.map(|(_, replies)| replies).map_err(to_refusal) };
            Ok(Proposed { flushed: proposal.flushed, outcome: Box::pin(outcome) })
        })
    }
}
