//! The two priorities of a quorum queue (<https://www.rabbitmq.com/docs/4.2/quorum-queues#priorities>).
//!
//! Requeued messages are delivered first. Of the others, two with the high priority are followed by the oldest message, so that the
//! normal priority never starves.

use super::Queue;
use super::packed_runs::BY_PRIORITY;
use crate::context::Context;
use crate::rows::RowKey;

const TURNS_PER_CYCLE: u64 = 3;

impl Queue {
    /// Whether the oldest ready message precedes the first with a high priority, which is at position `urgent`.
    pub(super) fn is_turn_of_oldest(&self, urgent: u64) -> bool {
        let is_requeued = |position| self.ready.get(position).is_some_and(|run| run.attempts > 0);

        self.config.has_quorum_priorities()
            && (self.ready.first_key().is_some_and(is_requeued)
                || (self.turn == TURNS_PER_CYCLE - 1 && !is_requeued(urgent)))
    }

    /// Returns how many of `max` messages may leave the run at `position` before the other priority has its turn, and counts them.
    pub(super) fn take_turns(&mut self, position: u64, max: u64, ctx: &mut Context) -> u64 {
        if !self.config.has_quorum_priorities() {
            return max;
        }
        let Some(run) = self.ready.get(position).filter(|run| run.attempts == 0) else { return max };

        let has_both =
            self.ready.first_by(BY_PRIORITY).is_some_and(|urgent| Some(urgent.key) != self.ready.first_key());
        let count = max.min(if has_both { 1 } else { run.count });

        self.turn = self.turn.wrapping_add(count) % TURNS_PER_CYCLE;
        ctx.touch(RowKey::Queue(self.id));
        count
    }
}
