//! Keeps a publisher of a trial at a steady rate.

use crate::trial::TrialOptions;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

/// Time between bursts of messages. Timers have millisecond resolution, so messages cannot be timed one by one.
const TICK: Duration = Duration::from_millis(10);

/// The longest delay that a publisher catches up on. Timers on a busy machine are late by less than this.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);

/// Tells one publisher when to send, and how many messages.
pub(crate) struct Pacer {
    messages_per_second: u32,
    ticks: Interval,
    last_tick: Instant,
    messages_due: f64,
}

impl Pacer {
    pub(crate) fn new(options: &TrialOptions) -> Self {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let messages_per_second = (options.rate / options.publishers).max(1);
        Self { messages_per_second, ticks, last_tick: Instant::now(), messages_due: 0.0 }
    }

    /// Waits for the next burst, and returns its number of messages, which can be 0. Cancel safe.
    pub(crate) async fn next_burst(&mut self) -> u32 {
        self.ticks.tick().await;

        // Catch up after a late tick, but not after an outage, so that the rate stays steady.
        let elapsed = self.last_tick.elapsed().min(CATCH_UP_MAX);
        self.last_tick = Instant::now();
        self.messages_due += f64::from(self.messages_per_second) * elapsed.as_secs_f64();

        let mut count = 0;
        while self.messages_due >= 1.0 {
            self.messages_due -= 1.0;
            count += 1;
        }
        count
    }
}
