//! The events of a queue in the last minute. They are part of the state, so every node and command finds the same rates.

use crate::shard::{Queue, QueuePurpose};
use quorate_types::{ACTIVITY_INTERVAL, BEHIND_AFTER, Millis};
use serde::{Deserialize, Serialize};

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
