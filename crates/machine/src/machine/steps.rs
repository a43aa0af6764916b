//! How much work an operation is, in the steps of [`quorate_types::Limits::steps_max`].

use super::Machine;
use crate::op::Op;
use crate::settlement::Settlement;
use crate::shard::{STEPS_PER_LEASE, Shard};
use quorate_types::ConsumerId;

/// Steps of an operation that looks through all topics that pass messages on, for each topic: up to 64 others are looked at.
const STEPS_PER_PASSING_TOPIC: u64 = 20;
/// Steps that a new binding takes.
const STEPS_PER_BINDING: u64 = 20;

impl Machine {
    /// About how many steps an operation takes if it is applied now. The leader fills entries by it, so that none of them keeps a
    /// replica busy for long. Of publishes to topics with many bindings it finds out where the messages go.
    #[must_use]
    pub fn steps_of(&self, op: &Op) -> u64 {
        let beside = self.steps_beside_messages(op);
        let Some(shard) = self.shard() else { return beside };
        let steps_max = u64::from(self.limits.steps_max);
        let publishes = op.publishes().map(|publish| shard.steps_of_publish(&publish, steps_max));
        let settlements = match op {
            Op::Settle { consumer, settlements } => shard.steps_of_settle(*consumer, settlements),
            Op::Commit(commit) => {
                commit.settles.iter().map(|s| s.settlements.len() as u64 * STEPS_PER_LEASE).sum()
            }
            _ => 0,
        };
        publishes.fold(beside.saturating_add(settlements), u64::saturating_add)
    }

    /// What of that does not come from messages. Some changes of topics and subscriptions look through all of them.
    pub(super) fn steps_beside_messages(&self, op: &Op) -> u64 {
        let Some(shard) = self.shard() else { return 1 };
        let (topics, subscriptions) = (shard.topics.len() as u64, shard.subscriptions.len() as u64);
        match op {
            Op::CreateTopic { config, .. } if config.alternate_topic.is_none() => 1,
            Op::CreateTopic { .. } | Op::ConfigureTopic { .. } | Op::BindTopic { .. } => {
                1 + topics * STEPS_PER_PASSING_TOPIC
            }
            Op::DeleteTopic { .. } | Op::DeleteSubscription { .. } => 1 + topics + subscriptions,
            Op::Bind { selectors, .. } => 1 + selectors.len() as u64 * STEPS_PER_BINDING,
            _ => 1,
        }
    }
}

impl Shard {
    fn steps_of_settle(&self, consumer: ConsumerId, settlements: &[Settlement]) -> u64 {
        let leases = self.consumers.get(&consumer).map_or(0, |consumer| consumer.leases.len() as u64);
        let reach = |s: &Settlement| s.last.saturating_sub(s.first).saturating_add(1).min(leases + 1);
        settlements.iter().map(reach).fold(0, u64::saturating_add).saturating_mul(STEPS_PER_LEASE)
    }
}
