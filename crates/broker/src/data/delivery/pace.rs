//! Chooses the size of a consumer's send window from the progress of its socket.
//!
//! | The connection | Its window |
//! |---|---|
//! | takes all messages | follows its rate, and takes bursts |
//! | has been behind for [`BEHIND_TIME`] | follows its rate |
//! | has taken nothing for [`STALL_TIME`] | is closed |

use quorate_machine::WindowSize;
use quorate_types::Limits;
use std::time::Duration;
use tokio::time::Instant;

/// A client that reads slowly frees its socket in steps of 128 KiB, so a shorter time would take it for a hung one.
const STALL_TIME: Duration = Duration::from_secs(1);

/// A burst ends within this time. A consumer that stays behind for longer is too slow, and the limits of its queue must apply.
const BEHIND_TIME: Duration = Duration::from_secs(3);

/// The rate counts the messages of the current and the previous period.
const PERIOD: Duration = Duration::from_secs(1);

/// A window has this fraction of those messages. It then grows if a commit takes less than about 200 ms. And the windows of all
/// consumers add up to what the node sends in half a second, however many consumers there are.
const RATE_DIVISOR: u64 = 4;

/// A consumer with at most this credit has a small bound of its own, and keeps its window while it is busy. That covers the default credit
/// of gRPC, of MQTT and of quorum queues.
const SMALL_CREDIT_MAX: u32 = 4_000;

/// The progress of one consumer's connection.
#[derive(Debug)]
pub(super) struct Pace {
    /// The size that the group has, or will have.
    size: WindowSize,
    first_size: WindowSize,
    messages_max: u32,
    has_small_credit: bool,

    /// Number of granted messages, counted from the first, that the connection has taken.
    sent: u64,
    sent_in_period: u64,
    sent_in_last_period: u64,
    period_start: Instant,
    /// Set while granted messages wait for the connection.
    wait: Option<Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    /// When the connection last took some of the messages, or else `since`.
    progress_at: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        let limits = Limits::default();
        let first_size = WindowSize::first(&limits);

        Self {
            size: first_size,
            first_size,
            messages_max: limits.unsent_messages_max,
            has_small_credit: true,
            sent: 0,
            sent_in_period: 0,
            sent_in_last_period: 0,
            period_start: Instant::now(),
            wait: None,
        }
    }
}

impl Pace {
    pub(super) fn size(&self) -> WindowSize {
        self.size
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether the size can change only after another grant.
    pub(super) fn is_idle(&self) -> bool {
        self.wait.is_none() && self.size == self.first_size
    }

    /// Records the credit that the client asks for.
    pub(super) fn set_credit(&mut self, credit: u32) {
        self.has_small_credit = credit <= SMALL_CREDIT_MAX;
    }

    /// Records that granted messages wait.
    pub(super) fn record_waiting(&mut self) {
        self.wait.get_or_insert_with(|| {
            let now = Instant::now();
            Wait { since: now, progress_at: now }
        });
    }

    /// Records that the connection has taken the first `sent` granted messages.
    pub(super) fn record_read(&mut self, sent: u64, has_more: bool) {
        let now = Instant::now();
        self.advance_period(now);

        self.sent_in_period += sent.saturating_sub(self.sent);
        self.sent = self.sent.max(sent);

        let since = self.wait.map_or(now, |wait| wait.since);
        self.wait = has_more.then_some(Wait { since, progress_at: now });
    }

    /// The size that the window should have now, if that is worth an operation.
    pub(super) fn next_size(&mut self) -> Option<WindowSize> {
        let now = Instant::now();
        self.advance_period(now);

        let size = match self.wait.filter(|_| !self.has_small_credit) {
            Some(wait) if now - wait.progress_at >= STALL_TIME => WindowSize::CLOSED,
            wait => WindowSize {
                messages: self.messages_for_rate(),
                takes_bursts: wait.is_none_or(|wait| now - wait.since < BEHIND_TIME),
            },
        };
        (size != self.size).then_some(size)
    }

    pub(super) fn record_resized(&mut self, size: WindowSize) {
        self.size = size;
    }

    /// Changes only by a factor of two or more, or to a bound.
    fn messages_for_rate(&self) -> u32 {
        let current = self.size.messages;
        let least = self.first_size.messages;
        let wanted = (self.sent_in_period + self.sent_in_last_period) / RATE_DIVISOR;
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).clamp(least, self.messages_max);

        let is_near = current / 2 < wanted && wanted < current.saturating_mul(2);
        if is_near && wanted != least && wanted != self.messages_max { current } else { wanted }
    }

    fn advance_period(&mut self, now: Instant) {
        let elapsed = now - self.period_start;

        if elapsed >= PERIOD {
            let sent = std::mem::take(&mut self.sent_in_period);
            self.sent_in_last_period = if elapsed < 2 * PERIOD { sent } else { 0 };
            self.period_start = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const FIRST: WindowSize = WindowSize { messages: 1_000, takes_bursts: true };

    fn without_prefetch_limit() -> Pace {
        let mut pace = Pace::default();
        pace.set_credit(u32::MAX);
        pace
    }

    fn resize(pace: &mut Pace) -> WindowSize {
        if let Some(size) = pace.next_size() {
            pace.record_resized(size);
        }
        pace.size()
    }

    #[tokio::test(start_paused = true)]
    async fn window_closes_while_the_socket_makes_no_progress() {
        let mut pace = without_prefetch_limit();
        advance(10 * STALL_TIME).await;
        pace.record_waiting();
        assert_eq!(resize(&mut pace), FIRST);

        advance(STALL_TIME).await;
        assert_eq!(resize(&mut pace), WindowSize::CLOSED);

        pace.record_read(10, true);
        assert_eq!(resize(&mut pace), FIRST);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_worker_with_a_prefetch_limit_keeps_its_window() {
        let mut pace = Pace::default();
        pace.set_credit(50);
        pace.record_waiting();

        advance(10 * BEHIND_TIME).await;
        assert_eq!(resize(&mut pace), FIRST);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_takes_no_bursts_until_it_has_caught_up() {
        let mut pace = without_prefetch_limit();
        pace.record_waiting();

        for step in 1..=6 {
            assert_eq!(resize(&mut pace), FIRST);
            advance(BEHIND_TIME / 6).await;
            pace.record_read(step, true);
        }
        assert_eq!(resize(&mut pace), WindowSize { takes_bursts: false, ..FIRST });

        pace.record_read(7, false);
        assert_eq!(resize(&mut pace), FIRST);
    }

    #[tokio::test(start_paused = true)]
    async fn window_follows_the_rate_in_few_steps() {
        let mut pace = without_prefetch_limit();

        let mut sizes = Vec::from_iter((1..200).map(|thousands| {
            pace.record_read(thousands * 1_000, false);
            resize(&mut pace).messages
        }));
        sizes.dedup();
        assert_eq!(sizes, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000]);
        assert!(!pace.is_idle());

        advance(2 * PERIOD).await;
        assert_eq!(resize(&mut pace), FIRST);
        assert!(pace.is_idle());
    }
}
