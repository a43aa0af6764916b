//! Aligns the periodic tasks of a node, so that they wake up together.
//!
//! The CPU cost of an idle node depends on its number of wake-ups, because each starts with cold caches. So the
//! heartbeats of all groups and other periodic checks run at multiples of their period after a common epoch.

use std::time::Duration;
use tokio::time::Instant;

/// The epoch from which a node counts the periods of its tasks.
#[derive(Clone, Copy, Debug)]
pub struct TickSchedule {
    epoch: Instant,
}

impl TickSchedule {
    /// Creates a schedule whose epoch is now.
    pub(crate) fn start() -> Self {
        Self { epoch: Instant::now() }
    }

    /// Returns the next tick, a multiple of the given period after the epoch, or now if the period is zero. Skips a
    /// tick that is less than a quarter of a period away, so that a task that woke slightly early does not run twice.
    #[must_use]
    pub fn next(self, period: Duration) -> Instant {
        self.after(Instant::now(), period)
    }

    fn after(self, now: Instant, every: Duration) -> Instant {
        let period = every.as_nanos();
        if period == 0 {
            return now;
        }
        let elapsed = now.duration_since(self.epoch).as_nanos() % period;
        let remaining = period - elapsed;
        let remaining = if remaining * 4 < period { remaining + period } else { remaining };
        now + u64::try_from(remaining).map_or(every, Duration::from_nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_aligned_to_multiples_of_the_period() {
        let schedule = TickSchedule::start();
        let ms = Duration::from_millis;
        let next =
            |now: u64, every: u64| schedule.after(schedule.epoch + ms(now), ms(every)) - schedule.epoch;
        assert_eq!((next(0, 500), next(375, 500)), (ms(500), ms(500)));
        // A task that wakes slightly late or early still waits about one period.
        assert_eq!((next(503, 500), next(999, 500)), (ms(1_000), ms(1_500)));
        assert_eq!((next(1_000, 1_000), next(1_002, 500)), (ms(2_000), ms(1_500)));
        assert_eq!(next(7, 0), ms(7));
    }
}
