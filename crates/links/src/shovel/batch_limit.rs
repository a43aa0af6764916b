//! Decides how many messages a shovel publishes before it waits for its destination.

use std::time::Duration;
use tokio::time::Instant;

/// The most messages in one batch. A larger one would delay the other clients of the destination's virtual host.
const MESSAGES_MAX: usize = 2_000;

/// A queue that has refused no message for this long is probably no longer full. Until then, each message costs a round trip.
const SINGLE_MESSAGES_FOR: Duration = Duration::from_secs(60);

/// The most messages in the next batch.
///
/// It is one after a failure, so that only the message that causes the failure is retried. It doubles with each success.
pub(super) struct BatchLimit {
    messages: usize,
    nacked_at: Option<Instant>,
}

impl BatchLimit {
    pub(super) fn new() -> Self {
        Self { messages: MESSAGES_MAX, nacked_at: None }
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    pub(super) fn record_failure(&mut self) {
        self.messages = 1;
    }

    /// Keeps the limit at one for some time. Another broker decides on each message separately, so a full queue that gets room
    /// during a batch accepts the messages behind a refused one.
    pub(super) fn record_nack(&mut self, now: Instant) {
        self.messages = 1;
        self.nacked_at = Some(now);
    }

    pub(super) fn record_success(&mut self, now: Instant) {
        if self.nacked_at.is_none_or(|nacked_at| now >= nacked_at + SINGLE_MESSAGES_FOR) {
            self.messages = (2 * self.messages).min(MESSAGES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_doubles_again_after_a_failure() {
        let mut limit = BatchLimit::new();
        limit.record_failure();

        for expected in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, MESSAGES_MAX, MESSAGES_MAX] {
            assert_eq!(limit.messages(), expected);
            limit.record_success(Instant::now());
        }
    }

    #[test]
    fn messages_are_published_singly_while_the_destination_keeps_refusing_some() {
        let mut limit = BatchLimit::new();
        let mut now = Instant::now();

        for _ in 0..5 {
            limit.record_nack(now);
            now += SINGLE_MESSAGES_FOR / 2;
            limit.record_success(now);
            assert_eq!(limit.messages(), 1);
        }

        limit.record_success(now + SINGLE_MESSAGES_FOR / 2);
        assert_eq!(limit.messages(), 2);
    }
}
