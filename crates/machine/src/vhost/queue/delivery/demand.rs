//! Whether the messages of a queue are wanted: its pause, and the polls of its clients.
//!
//! A pause only stops new leases. Routing, settlements, timeouts and backlog limits work as before.

use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::{Consumers, Pause, Queue};
use quorate_types::{Millis, UserName};
use std::time::Duration;

/// The shortest time between two records of pulls from an empty queue.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Queue {
    /// Stops the grants. A queue that is already paused keeps the user and the time of its first pause.
    pub(crate) fn pause(&mut self, user: Option<&UserName>, ctx: &mut Context) {
        if self.pause.is_none() {
            self.pause = Some(Pause { user: user.cloned(), at: ctx.now });
            ctx.touch_queue(self.id);
        }
    }

    /// Ends a pause. The ready messages are granted at the end of this log entry, and in later ticks if they exceed the
    /// entry's grant budget.
    pub(crate) fn resume(&mut self, ctx: &mut Context) {
        if self.pause.take().is_some() {
            ctx.touch_queue(self.id);
        }
    }

    /// Records that a client has pulled from the queue.
    pub(crate) fn record_poll(&mut self, ctx: &mut Context) {
        self.polled_at = ctx.now;
        ctx.touch(RowKey::Queue(self.id));
    }

    /// Whether the last record of a poll is old enough to be repeated.
    pub(crate) fn is_poll_outdated(&self, now: Millis) -> bool {
        self.polled_at.after(POLL_INTERVAL) <= now
    }

    /// See [`crate::VhostState::has_demand`].
    pub(crate) fn has_demand(&self, consumers: &Consumers, now: Millis) -> bool {
        now < self.polled_at.after(2 * POLL_INTERVAL)
            || self
                .consumers
                .iter()
                .any(|id| consumers.get(id).is_some_and(|consumer| consumer.priority >= 0))
    }
}
