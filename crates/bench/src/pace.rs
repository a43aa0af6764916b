//! Publish rates, and the timer that schedules messages at a fixed rate.

use std::num::NonZeroU64;
use std::thread;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// How fast a load publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Closed loop: publish as fast as each producer's window (its limit on unconfirmed messages) allows. Measures
    /// throughput.
    ClosedLoop,
    /// Open loop: schedule messages at a fixed rate, whether or not the broker keeps up. Measures latency from each
    /// message's scheduled time, so that a stall counts for every message that it delays. This avoids coordinated
    /// omission.
    OpenLoop {
        /// Messages per second, summed over all producers.
        per_second: u32,
    },
    /// Offer messages at a fixed rate that the broker may not sustain. Measures throughput under overload. A message is
    /// skipped if it cannot be sent in time, because the window is full or the generator is too slow. Failed messages
    /// are counted and do not end the load.
    Flood {
        /// Messages per second, summed over all producers.
        per_second: NonZeroU64,
    },
}

/// Returns a channel that yields the scheduled time of each message when that time is reached.
///
/// The first message is scheduled `offset` after `start`, and each further one a `period` later. The schedule
/// ends when `should_continue` returns false for a message's number and time, or when the receiver is dropped.
///
/// The timer runs on its own thread, because Tokio's timers are too coarse and are delayed by the load itself.
#[expect(clippy::disallowed_methods, reason = "this thread is a timer, so it has no condition to wait for")]
pub fn ticks(
    period: Duration,
    offset: Duration,
    start: Instant,
    should_continue: impl Fn(u64, Instant) -> bool + Send + 'static,
) -> mpsc::UnboundedReceiver<Instant> {
    let (sender, receiver) = mpsc::unbounded_channel();
    thread::spawn(move || {
        let mut due = start + offset;
        for count in 0.. {
            if !should_continue(count, due) {
                return;
            }
            let wait = due.saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                thread::sleep(wait);
            }
            // The receiver is dropped when the producer fails.
            if sender.send(due).is_err() {
                return;
            }
            due += period;
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_follow_the_schedule_and_stop() {
        let start = Instant::now();
        let period = Duration::from_micros(500);
        let mut ticks = ticks(period, Duration::from_micros(100), start, |count, _| count < 20);
        let mut all = Vec::new();
        while let Some(due) = ticks.recv().await {
            assert!(Instant::now() >= due, "tick arrived before its scheduled time");
            all.push(due);
        }
        assert_eq!(all.len(), 20);
        assert!(all.windows(2).all(|pair| pair[1] - pair[0] == period));
        assert_eq!(all[0] - start, Duration::from_micros(100));
    }
}
