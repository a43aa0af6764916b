//! Sends a client only about as many messages as it reads in a second. The answer to its ping waits behind them.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The unread deliveries that any client may have.
const WINDOW_MIN: u16 = 64;

const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Pace {
    window_min: usize,
    /// The deliveries behind the newest one with an ack. The client has read the earlier ones, even if it has skipped their acks.
    unread: VecDeque<u16>,
    period_start: Instant,
    acks: usize,
    acks_in_last_period: usize,
}

impl Pace {
    /// The client can take `window` deliveries at any pace.
    pub(super) fn new(window: u16) -> Self {
        Self {
            window_min: window.max(WINDOW_MIN).into(),
            unread: VecDeque::new(),
            period_start: Instant::now(),
            acks: 0,
            acks_in_last_period: 0,
        }
    }

    /// Number of further deliveries that may begin.
    pub(super) fn room(&self) -> usize {
        (self.window_min + self.acks.max(self.acks_in_last_period)).saturating_sub(self.unread.len())
    }

    pub(super) fn record_delivery(&mut self, packet_id: u16) {
        self.unread.push_back(packet_id);
    }

    pub(super) fn record_ack(&mut self, packet_id: u16) {
        if let Some(index) = self.unread.iter().position(|unread| *unread == packet_id) {
            self.unread.drain(..=index);
        }

        if self.period_start.elapsed() >= PERIOD {
            self.period_start = Instant::now();
            self.acks_in_last_period = std::mem::take(&mut self.acks);
        }
        self.acks += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn window_follows_the_rate_of_acks_and_ignores_skipped_ones() {
        let mut pace = Pace::new(20);

        for (pause_ms, window) in [(2, 564), (100, 74)] {
            for _ in 0..2_000 {
                pace.record_delivery(1);
                pace.record_delivery(2);
                tokio::time::advance(Duration::from_millis(pause_ms)).await;
                pace.record_ack(2);
            }
            assert_eq!(pace.room(), window);
        }
    }
}
