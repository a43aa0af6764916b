//! Enforces a minimum interval between actions that cause work on other nodes, such as handovers and group moves.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The time at which an action last started. Shared by all groups of this node.
#[derive(Default)]
pub(crate) struct Cooldown(Mutex<Option<Instant>>);

impl Cooldown {
    /// Returns true and records a start if the last start was at least `interval` ago.
    pub(crate) fn try_start(&self, interval: Duration) -> bool {
        let mut last = self.0.lock();
        if last.is_some_and(|last| last.elapsed() < interval) {
            return false;
        }
        *last = Some(Instant::now());
        true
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
