//! The events of a queue in the last minute. They are part of the state, so every node and command finds the same rates.

use crate::context::Context;
use crate::message::cause::Cause;
use crate::rows::RowKey;
use crate::vhost::{Queue, QueuePurpose};
use quorate_topology::QueueType;
use quorate_types::{ACTIVITY_INTERVAL, BEHIND_AFTER, Millis};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A queue with fewer messages than this grows only if it receives [`ARRIVALS_MIN`] in a minute. So an error queue does not become an
/// incident with each new message.
const SMALL_BACKLOG: u64 = 100;
const ARRIVALS_MIN: u64 = 6;
/// A larger queue is parked only after this time without a message, because it may be a daily batch whose worker has not started.
const LARGE_BACKLOG_QUIET: Duration = Duration::from_secs(2 * 24 * 60 * 60);

/// The messages that a queue has given up for one cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The cause.
    pub cause: Cause,
    /// Whether they became dead letters, instead of ending.
    pub is_dead_letter: bool,
    /// Their number since the queue was created.
    pub count: u64,
    /// The log time of the last one.
    pub last_at: Millis,
}

/// Numbers of events in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCounts {
    /// Messages that arrived.
    pub routed: u64,
    /// Messages that consumers acked.
    pub acked: u64,
    /// Deliveries that ended with a requeue.
    pub redelivered: u64,
    /// Messages that were dead-lettered, dropped or expired.
    given_up: u64,
    /// Messages whose time to live ended. They also count as `given_up`.
    expired: u64,
}

/// The recent events of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueActivity {
    /// The start and the events of each [`ACTIVITY_INTERVAL`] that had any, oldest first. The intervals cover the
    /// [`BEHIND_AFTER`] before the newest one, which can be long ago.
    pub intervals: Vec<(Millis, EventCounts)>,
    /// When a consumer last attached or acked. 0 if none has.
    pub last_progress: Millis,
    /// One entry for each cause that has occurred.
    pub losses: Vec<Loss>,
    /// The totals that `intervals` accounts for.
    recorded: EventCounts,
}

impl EventCounts {
    /// Number of messages that were dead-lettered, dropped or expired. The expiries of a delay queue do not count.
    pub fn failed(&self, purpose: QueuePurpose) -> u64 {
        match purpose {
            QueuePurpose::StreamReader | QueuePurpose::Session => 0,
            QueuePurpose::Delay => self.given_up.saturating_sub(self.expired),
            QueuePurpose::Work | QueuePurpose::DeadLetters | QueuePurpose::DeadEnd => self.given_up,
        }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            routed: operation(self.routed, other.routed),
            acked: operation(self.acked, other.acked),
            redelivered: operation(self.redelivered, other.redelivered),
            given_up: operation(self.given_up, other.given_up),
            expired: operation(self.expired, other.expired),
        }
    }
}

impl QueueActivity {
    /// See [`crate::QueueStats::last_drop`].
    pub(super) fn last_drop(&self) -> Option<Millis> {
        let drops = self.losses.iter().filter(|loss| loss.cause.is_drop() && !loss.is_dead_letter);

        drops.map(|loss| loss.last_at).max()
    }

    fn record(&mut self, totals: EventCounts, now: Millis) {
        // A redrive or a discard lowers `given_up`.
        let events = totals.combine(self.recorded, u64::saturating_sub);
        self.recorded = totals;
        if events == EventCounts::default() {
            return;
        }
        if events.acked > 0 {
            self.last_progress = now;
        }

        let start = Millis::new(now.get() - now.get() % (1_000 * ACTIVITY_INTERVAL.as_secs()));
        match self.intervals.last_mut() {
            Some((newest, counts)) if *newest == start => {
                *counts = counts.combine(events, u64::saturating_add)
            }
            _ => {
                self.intervals.retain(|(earlier, _)| earlier.after(BEHIND_AFTER) >= start);
                self.intervals.reserve_exact(1);
                self.intervals.push((start, events));
            }
        }
    }
}

impl Queue {
    /// A stream keeps the messages that its readers pass, so they lose nothing.
    pub(crate) fn record_loss(&mut self, loss: Loss, ctx: &mut Context) {
        if self.config.queue_type == QueueType::StreamReader || loss.count == 0 {
            return;
        }
        let losses = &mut self.activity.losses;

        match losses
            .iter_mut()
            .find(|known| known.cause == loss.cause && known.is_dead_letter == loss.is_dead_letter)
        {
            Some(known) => *known = Loss { count: known.count.saturating_add(loss.count), ..loss },
            None => losses.push(loss),
        }
        ctx.touch(RowKey::Queue(self.id));
    }

    /// See [`crate::QueueHealth::parked_from`].
    pub(super) fn parked_from(&self) -> Option<Millis> {
        if self.was_consumed()
            || !self.consumers.is_empty()
            || self.pause.is_some()
            || self.next_expiry().is_some()
        {
            return None;
        }

        let (mut missing, quiet) = if self.backlog() < SMALL_BACKLOG {
            (ARRIVALS_MIN, BEHIND_AFTER)
        } else {
            (1, LARGE_BACKLOG_QUIET)
        };
        let last_growth = self.activity.intervals.iter().rfind(|(_, counts)| {
            missing = missing.saturating_sub(counts.routed);
            missing == 0
        });
        Some(last_growth.map_or(Millis::default(), |(start, _)| start.after(quiet)))
    }

    /// Must be called at the end of each log entry that has changed the queue.
    pub(crate) fn record_activity(&mut self, now: Millis) {
        let totals = self.event_totals();
        self.activity.record(totals, now);
    }

    /// The events since the queue was created.
    pub(super) fn event_totals(&self) -> EventCounts {
        let counters = &self.counters;

        EventCounts {
            routed: counters.routed,
            acked: counters.acked,
            redelivered: counters.redelivered,
            given_up: counters.dead + counters.dead_lettered + counters.dropped + counters.expired,
            expired: self.usage.expired,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_cover_the_last_minute() {
        let mut activity = QueueActivity::default();
        for second in 0..205 {
            let totals = EventCounts { routed: 3 * second, acked: second.min(90), ..EventCounts::default() };
            activity.record(totals, Millis::new(1_000 * second));
        }

        let routed = activity.intervals.iter().map(|(start, counts)| (start.get() / 1_000, counts.routed));
        let expected = [(140, 30), (150, 30), (160, 30), (170, 30), (180, 30), (190, 30), (200, 15)];
        assert_eq!(Vec::from_iter(routed), expected);
        assert_eq!(activity.last_progress, Millis::new(90_000));
    }
}
