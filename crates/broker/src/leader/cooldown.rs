//! Enforces a minimum interval between actions that cause work on other nodes, such as handovers and group moves.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The time until which the earlier actions count. Shared by all groups of this node.
#[derive(Default)]
pub(crate) struct Cooldown(Mutex<Option<Instant>>);

impl Cooldown {
    /// Returns true and records a start if the last start was at least `interval` ago.
    pub(crate) fn try_start(&self, interval: Duration) -> bool {
        self.try_start_one_of(1, interval)
    }

    /// Like [`Self::try_start`], for an action of which `count` may start in each interval.
    pub(crate) fn try_start_one_of(&self, count: u32, interval: Duration) -> bool {
        let now = Instant::now();
        let mut ends_at = self.0.lock();

        let new_end = ends_at.map_or(now, |end| end.max(now)) + interval / count;
        let may_start = new_end <= now + interval;
        if may_start {
            *ends_at = Some(new_end);
        }
        may_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn second_start_is_refused_within_the_interval() {
        let (cooldown, interval) = (Cooldown::default(), Duration::from_secs(1));
        assert!(cooldown.try_start(interval));
        assert!(!cooldown.try_start(interval));
        tokio::time::advance(interval).await;
        assert!(cooldown.try_start(interval));
    }
}
