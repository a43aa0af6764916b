//! Limits on the ready and delayed messages of a queue. As in RabbitMQ, leased messages do not count.

use serde::{Deserialize, Serialize};

/// The backlog limit of a queue. The default sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogLimit {
    /// The most messages. `None` means no limit.
    pub messages_max: Option<u64>,
    /// The most bytes. `None` means no limit.
    ///
    /// Counts only payloads. Messages that are older than the limit count as soon as the leader has measured them.
    pub bytes_max: Option<u64>,
    /// The policy that applies when the limit is reached.
    pub when_full: WhenFull,
}

/// The policy for a full backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhenFull {
    /// A message that would exceed the limit is refused (`BACKLOG_FULL`). Backfilled messages are still added.
    #[default]
    RejectPublish,
    /// The oldest waiting messages are removed to make room for the newest.
    DropOldest,
    /// Like `RejectPublish`, but a dead-letter topic receives the refused message. An all-or-nothing publish is only refused.
    DeadLetterNewest,
}

impl BacklogLimit {
    /// Whether a limit on messages or bytes is set.
    pub fn is_set(&self) -> bool {
        self.messages_max.is_some() || self.bytes_max.is_some()
    }

    /// Whether publishes are refused when the backlog is full.
    #[inline]
    pub fn rejects_publishes(&self) -> bool {
        self.is_set() && matches!(self.when_full, WhenFull::RejectPublish | WhenFull::DeadLetterNewest)
    }

    /// Whether the oldest messages are removed when the backlog is full.
    #[inline]
    pub fn evicts_oldest(&self) -> bool {
        self.is_set() && !self.rejects_publishes()
    }

    /// Whether the size of the backlog must be tracked in bytes.
    #[inline]
    pub fn tracks_bytes(&self) -> bool {
        self.bytes_max.is_some()
    }

    /// The number of messages and bytes by which a backlog of this size exceeds the limit; `None` if it is within the
    /// limit.
    #[inline]
    pub fn exceeded_by(&self, messages: u64, bytes: u64) -> Option<(u64, u64)> {
        let excess_over = |size: u64, max: Option<u64>| max.map_or(0, |max| size.saturating_sub(max));
        let excess = (excess_over(messages, self.messages_max), excess_over(bytes, self.bytes_max));
        (excess != (0, 0)).then_some(excess)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_is_reported_for_messages_and_bytes() {
        let limit = |messages_max, bytes_max| BacklogLimit { messages_max, bytes_max, ..Default::default() };
        assert_eq!(limit(None, None).exceeded_by(u64::MAX, u64::MAX), None);
        assert_eq!(limit(Some(3), Some(10)).exceeded_by(3, 10), None);
        assert_eq!(limit(Some(3), Some(10)).exceeded_by(5, 10), Some((2, 0)));
        assert_eq!(limit(Some(3), Some(10)).exceeded_by(3, 11), Some((0, 1)));
        assert_eq!(limit(Some(3), None).exceeded_by(4, 11), Some((1, 0)));
    }
}
