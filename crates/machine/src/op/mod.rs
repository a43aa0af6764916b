//! [`Op`]: all operations of the state machine. Their implementations are in the folders `commands` of `vhost`, `system` and `machine`.
//!
//! All durations are measured in log time. Variants are encoded by their position, so a new one goes at the end
//! ([`crate::ADDED_VARIANTS`]).

pub(crate) mod applied;
pub(crate) mod batch;
mod blocks;
mod consumer_mode;
mod content_hash;
mod dead_letters;
pub(crate) mod declare;
mod delete_conditions;
mod identity;
pub(crate) mod mqtt;
mod node_record;
mod publish;
pub(crate) mod publish_batch;
pub(crate) mod publishes;
pub(crate) mod request;
pub(crate) mod restore;
mod session;
pub(crate) mod settlement;
pub(crate) mod split_publish;
mod start;
mod system;
mod vhost;
mod window_size;

pub use blocks::{
    CompactedBlock, Match, MeasuredRun, MovedBlock, MovedFragments, RetainedRun, Rewrite, RunLocation, RunRef,
};
pub use consumer_mode::ConsumerMode;
pub use dead_letters::{DeadLetterAction, DeadLetterRange, DeadLetterRun, DeadLetterSource};
pub use delete_conditions::DeleteConditions;
pub use identity::{ConsumerIdentity, ConsumerToken, ProducerInstance};
pub(crate) use mqtt::{HandshakeStep, MqttConnect, MqttOp, MqttUser, MqttWill};
pub use node_record::NodeRecord;
pub use publish::{Commit, CommitSettle, Publish, PublishRun, SettleAndPublish};
pub use session::{NodeFailure, SessionOp};
pub use start::Start;
pub use system::SystemOp;
pub use vhost::VhostOp;
pub use window_size::WindowSize;

use crate::codec;
use publishes::{PublishView, Publishes};
use quorate_types::ROUTING_KEY_SEPARATOR;
use serde::{Deserialize, Serialize};
use settlement::Settlement;

/// An operation of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// An operation on the sessions of any group.
    Session(SessionOp),
    /// An operation of a virtual host.
    Vhost(VhostOp),
    /// An operation of the system group.
    System(SystemOp),
    /// Runs the timer tasks that are due at the current log time, within the entry's work budget.
    Tick,
    /// Raises the group's version of the state machine. Only the leader proposes it, and only when every node of the
    /// cluster supports the version: a node that does not support it must stop at this entry.
    RaiseVersion {
        /// The new version. It is ignored unless it is higher than the group's version.
        to: u32,
    },
}

impl Op {
    /// Whether the operation opens a session of any kind or closes a client session. Nodes send these operations
    /// without a sequence number.
    pub fn opens_or_closes_session(&self) -> bool {
        matches!(
            self,
            Self::Session(
                SessionOp::OpenNodeSession { .. }
                    | SessionOp::OpenSession { .. }
                    | SessionOp::OpenProducer { .. }
                    | SessionOp::CloseSession { .. }
            )
        )
    }

    /// The publishes in this operation, in order. The entry's block has one fragment for each.
    pub fn publishes(&self) -> impl Iterator<Item = PublishView<'_>> {
        let publishes = match self {
            Self::Vhost(op) => op.publishes(),
            _ => None,
        };
        publishes.into_iter().flat_map(Publishes::iter)
    }

    /// The publishes, if each has a result of its own. The node may then send them [in parts](crate::SplitPublish).
    pub fn batch(&self) -> Option<&Publishes> {
        match self {
            Self::Vhost(VhostOp::Publish(publishes)) => Some(publishes),
            Self::Vhost(VhostOp::Mqtt(op)) => match &**op {
                MqttOp::Publish { publishes, .. } => Some(publishes),
                _ => None,
            },
            _ => None,
        }
    }

    /// Replaces the publishes of a [batch](Self::batch).
    pub fn replace_batch(&mut self, part: Publishes) {
        match self {
            Self::Vhost(VhostOp::Publish(publishes)) => *publishes = part,
            Self::Vhost(VhostOp::Mqtt(op)) => {
                if let MqttOp::Publish { publishes, .. } = &mut **op {
                    *publishes = part;
                }
            }
            _ => {}
        }
    }

    /// Whether the operation publishes exactly one message, with one routing key.
    pub(crate) fn publishes_one_routing_key(&self) -> bool {
        let mut runs = self.publishes().flat_map(|publish| publish.runs);

        runs.next().is_some_and(|run| run.count == 1 && !run.routing_key.contains(ROUTING_KEY_SEPARATOR))
            && runs.next().is_none()
    }

    /// Number of bytes of the entry block (see [`crate::block`]) that belong to this operation.
    pub fn fragment_bytes(&self) -> u64 {
        let Self::Vhost(op) = self else { return 0 };

        match op {
            VhostOp::Restore(restore) => restore.fragment_bytes(),
            VhostOp::Rewrite(rewrites) => rewrites.iter().map(Rewrite::fragment_bytes).sum(),
            _ => op.publishes().map_or(0, Publishes::fragment_bytes),
        }
    }

    /// The approximate heap memory of the operation, in bytes. Used to limit the size of operation queues and log
    /// entries.
    pub fn heap_bytes(&self) -> usize {
        let Self::Vhost(op) = self else { return codec::encoded_len(self) };

        match op {
            VhostOp::Settle { settlements, .. } => Settlement::total_bytes(settlements),
            VhostOp::Publish(publishes) => publishes.bytes(),
            VhostOp::Commit(commit) => {
                let settle = |s: &CommitSettle| {
                    size_of_val(s) + s.queue.as_str().len() + Settlement::total_bytes(&s.settlements)
                };
                let settles: usize = commit.settles.iter().map(settle).sum();
                size_of::<Commit>() + settles + commit.publishes.bytes()
            }
            VhostOp::SettleAndPublish(both) => {
                let settles = both.settles.values().map(|settlements| Settlement::total_bytes(settlements));
                size_of::<SettleAndPublish>() + settles.sum::<usize>() + both.publishes.bytes()
            }
            VhostOp::Restore(restore) => restore.heap_bytes(),
            VhostOp::Backfill { matches, .. } => size_of_val(matches.as_slice()),
            VhostOp::MoveDeadLetters { runs, .. } => runs
                .iter()
                .map(|run| {
                    size_of_val(run)
                        + run.routing_key.len()
                        + run.content.as_ref().map_or(0, |content| content.len())
                })
                .sum(),
            VhostOp::Rewrite(rewrites) => rewrites.iter().map(Rewrite::heap_bytes).sum(),
            // The other operations are rare, but some contain long lists or strings, so their encoded length is used.
            _ => codec::encoded_len(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::settlement::Verdict;
    use quorate_types::{FailureText, QueueName};

    #[test]
    fn heap_bytes_of_a_commit_is_at_least_its_encoded_length() {
        let failure = FailureText::sanitize(&"x".repeat(FailureText::BYTES_MAX));
        let settlement =
            Settlement { first: u64::MAX, last: u64::MAX, attempt: 1, verdict: Verdict::Reject, failure };
        let settle = CommitSettle {
            queue: QueueName::parse(&"s".repeat(200)).unwrap(),
            token: [255; ConsumerIdentity::TOKEN_BYTES],
            epoch: u64::MAX,
            settlements: vec![settlement],
        };
        let commit = Commit { settles: vec![settle; 100], publishes: Publishes::new(&[]), must_store: true };
        let op = Op::Vhost(VhostOp::Commit(Box::new(commit)));
        let mut encoded = Vec::new();
        codec::append(&mut encoded, &op);
        assert!(op.heap_bytes() >= encoded.len(), "{} < {}", op.heap_bytes(), encoded.len());
    }
}
