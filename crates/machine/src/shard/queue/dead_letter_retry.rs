//! Schedules the retries of waiting dead letters. One *pass* tries each of them once, oldest first.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{Millis, QueueId};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::shard::{DeadLetters, Queue, Target};
use crate::{DeathReason, Shard};

/// The pause while the messages have no destination. The leader reads every waiting message in each pass.
const IDLE_PAUSE: Duration = Duration::from_secs(30);

/// The pause after a pass that has moved a message, because the consumers of a full destination are making room.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// The pause while a destination stays full.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// A pause grows by a millisecond for this many waiting messages or bytes, which limits the share of the leader's time.
const MESSAGES_PER_MS: u64 = 10;
const BYTES_PER_MS: u64 = 50_000;

/// The schedule of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retry {
    /// The current pass has tried all dead letters below this number.
    tried_below: u64,
    /// When the pause after the current pass began.
    paused_at: Millis,
    /// Whether the current pass has moved a waiting message.
    has_progressed: bool,
    /// The queues that have refused a message in the current pass. No later message may overtake that one.
    full: BTreeSet<Target>,
}

impl DeadLetters {
    /// The first numbers of the waiting runs that the current pass has not tried.
    pub(super) fn numbers_to_retry(&self) -> impl Iterator<Item = &u64> {
        self.waiting.first_numbers.range(self.retry.tried_below..)
    }

    /// When the next pass begins. `None` during a pass, and if no dead letter is waiting.
    pub(super) fn next_retry(&self) -> Option<Millis> {
        if self.waiting.messages == 0 || self.numbers_to_retry().next().is_some() {
            return None;
        }

        let pause = if self.retry.has_progressed {
            BUSY_PAUSE
        } else if self.retry.full.is_empty() {
            IDLE_PAUSE
        } else {
            FULL_PAUSE
        };
        let reading_ms = self.waiting.messages / MESSAGES_PER_MS + self.waiting.bytes / BYTES_PER_MS;
        Some(self.retry.paused_at.after(pause + Duration::from_millis(reading_ms)))
    }

    /// Whether older dead letters wait for room in this queue.
    pub(crate) fn waits_for(&self, id: QueueId) -> bool {
        self.waiting.messages > 0 && self.retry.full.contains(&Target::Queue(id))
    }

    pub(crate) fn record_full(&mut self, full: Vec<Target>) {
        self.retry.full.extend(full);
    }

    pub(crate) fn start_retry(&mut self) {
        self.retry = Retry::default();
    }

    /// Records an attempt to move the next dead letters, up to the number `end`. Call this before their state changes.
    pub(crate) fn record_attempt(&mut self, end: u64, is_finished: bool, now: Millis) {
        let is_retry = self.numbers_to_retry().next().is_some();

        if self.waiting.messages == 0 {
            self.retry.full.clear();
        }
        // New dead letters must not postpone the retry of older ones.
        if is_retry || self.waiting.messages == 0 {
            self.retry.paused_at = now;
        }
        self.retry.tried_below = self.retry.tried_below.max(end);
        self.retry.has_progressed |= is_retry && is_finished;
    }
}

impl Queue {
    /// Whether dead letters must not be lost on their way, and some have not arrived yet.
    pub(crate) fn must_move_dead_letters(&self) -> bool {
        self.config.dead_letter_at_least_once && self.dead_letters.unmoved() > 0
    }

    /// Whether a message that has died for this reason might stay in the queue forever after a redrive. It then has no time to
    /// live, and the queue has no consumer. An absent MQTT client receives the message when it returns.
    pub(crate) fn would_strand(&self, reason: DeathReason) -> bool {
        let would_expire = reason == DeathReason::Expired
            || (reason == DeathReason::BacklogFull && self.config.ttl.is_some());

        would_expire
            && self.config.dead_letter_topic.is_some()
            && self.attached_count() == 0
            && !self.config.queue_type.is_mqtt()
    }
}

impl Shard {
    /// Begins the next pass if it is due.
    pub(crate) fn retry_dead_letters(&mut self, id: QueueId, ctx: &mut Context) {
        if let Some(queue) = self.queues.get_mut(&id)
            && queue.dead_letters.next_retry().is_some_and(|at| at <= ctx.now)
            && ctx.spend()
        {
            queue.dead_letters.start_retry();
            ctx.touch_queue(id);
        }
    }
}
