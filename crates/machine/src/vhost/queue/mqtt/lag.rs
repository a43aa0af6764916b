//! Decides whether a session or a shared subscription is *far behind*. It then skips the messages that it would send with QoS 0.

use crate::vhost::Queue;
use serde::{Deserialize, Serialize};

/// A fast subscriber stays below this backlog, even if a publisher sends large batches without a pause.
const BEHIND_MESSAGES: u64 = 50_000;

/// The distance between two milestones. It has room for two messages of the largest size.
const MILESTONE_BYTES: u64 = 32 << 20;

/// Measures a backlog in bytes, without a size for each message. A *milestone* is the message with which another
/// [`MILESTONE_BYTES`] have arrived. If the last two are unsettled, at least that much is waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Milestones {
    /// The positions behind the last two milestones, oldest first. 0 until that milestone is reached.
    ends: [u64; 2],
    bytes_since: u64,
}

impl Queue {
    /// Whether this is a session or a shared subscription that has no connected client, or that is far behind.
    pub(crate) fn skips_qos_0(&self) -> bool {
        self.config.queue_type.is_mqtt() && (self.consumers.is_empty() || self.is_far_behind())
    }

    /// Whether this is a session or a shared subscription that has no connected client, and is far behind.
    pub(crate) fn is_absent_and_far_behind(&self) -> bool {
        self.config.queue_type.is_mqtt() && self.consumers.is_empty() && self.is_far_behind()
    }

    /// Whether the parked messages are fewer than the backlog at which messages with QoS 0 are skipped.
    pub(crate) fn parks_qos_0(&self) -> bool {
        self.counters.delayed < BEHIND_MESSAGES
    }

    /// Records the stored size of the messages that have just arrived.
    pub(crate) fn record_arrival(&mut self, bytes: u64) {
        let Milestones { ends, bytes_since } = &mut self.milestones;

        *bytes_since = bytes_since.saturating_add(bytes);
        if *bytes_since >= MILESTONE_BYTES {
            *ends = [ends[1], self.next_position];
            *bytes_since = 0;
        }
    }

    /// The retained messages of a new subscription are no sign of a slow client.
    pub(super) fn is_far_behind(&self) -> bool {
        let first = self.last_rewind_position;
        let count =
            (self.counters.ready + self.counters.leased).min(self.next_position.saturating_sub(first));

        let [older, newer] = self.milestones.ends;
        let is_waiting =
            |end: u64| end > 0 && self.has_unsettled_in(end - 1..end) && !self.is_parked(end - 1);
        count >= BEHIND_MESSAGES
            || (self.backlog() > 1 && [older, newer, self.next_position].into_iter().all(is_waiting))
    }
}
