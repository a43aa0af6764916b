//! Begins a new *timeline*: the history of a virtual host after it has gone back in time, by a restore, a promotion or a
//! recovery.
//!
//! Clients remember numbers from the lost history. These must not name anything in the new history. The guarantees list them.

use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::{Departure, Queue};
use crate::{Answer, OpError, Reply, VhostState};
use quorate_types::{Millis, simulation};
use std::collections::BTreeSet;

/// Offsets continue at the number of microseconds since 1970. So they also differ if one backup is restored twice, and JavaScript
/// can still represent them.
const OFFSETS_PER_MILLISECOND: u64 = 1_000;

impl VhostState {
    /// Whether the virtual host comes from a backup, and is not open to clients yet.
    pub(crate) fn awaits_timeline(&self) -> bool {
        self.restoring.is_some() && self.first_offset == 0
    }

    /// Applies [`crate::VhostOp::BeginTimeline`].
    pub(crate) fn begin_timeline(&mut self, at: Millis, ctx: &mut Context) -> Reply {
        if simulation::bug_enabled("a virtual host goes back in time unnoticed") {
            return Ok(Answer::Done);
        }
        ctx.count_steps((self.topics.len() + self.queues.len() + self.consumers.len()) as u64);

        self.forget_consumers(ctx);
        for queue in self.queues.values_mut() {
            queue.forget_packet_ids(ctx);
            queue.restart_absence(ctx.now);
            self.lifetimes.update(queue);
        }

        self.first_offset = at.get().saturating_mul(OFFSETS_PER_MILLISECOND).min(1 << 53);
        for topic in self.topics.values_mut() {
            topic.begin_timeline(self.first_offset, ctx);
        }
        Ok(Answer::Done)
    }

    /// Applies [`crate::VhostOp::PauseLinks`].
    pub(crate) fn pause_links_of_copy(&mut self, ctx: &mut Context) -> Reply {
        self.links.0.keys().for_each(|hash| ctx.touch(RowKey::Link(*hash)));
        self.pause_links();
        Ok(Answer::Done)
    }

    /// A returning consumer could otherwise claim a lease of the lost history, and settle the new message at its position.
    fn forget_consumers(&mut self, ctx: &mut Context) {
        let mut sessions = BTreeSet::new();

        self.queues.values_mut().for_each(Queue::forget_identities);
        for consumer in self.consumers.values_mut() {
            consumer.identity = None;
            sessions.insert((consumer.id.session, consumer.node));
            ctx.touch(consumer.row_key());
        }

        for (session, node) in sessions {
            self.close_consumers(session, |_| true, &OpError::NodeExpired(node), Departure::Lost, ctx);
        }
    }
}
