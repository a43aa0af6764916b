//! Asks the leader for the sizes of messages, and records them for a queue with a limit in bytes.

use crate::context::Context;
use crate::vhost::Unmeasured;
use crate::vhost::sets::wrapping_after;
use crate::{Answer, MeasuredRun, Reply, VhostState};
use quorate_types::QueueId;

impl VhostState {
    /// Whether the leader has messages to measure.
    pub fn has_unmeasured(&self) -> bool {
        !self.with_unmeasured.is_empty()
    }

    /// The unmeasured messages among the next `messages_max` of one queue. Starts with the first queue after `after`
    /// and wraps around, so that none starves.
    pub fn unmeasured(&self, after: Option<QueueId>, messages_max: u64) -> Option<Unmeasured> {
        let id = wrapping_after(&self.with_unmeasured, after).next()?;

        self.queues.get(&id)?.unmeasured(messages_max)
    }

    /// Applies [`crate::VhostOp::Measure`].
    pub(crate) fn measure(&mut self, id: QueueId, sizes: &[MeasuredRun], ctx: &mut Context) -> Reply {
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.record_sizes(sizes, ctx);
        }
        Ok(Answer::Done)
    }
}
