//! Exponential backoff between retries.

use crate::Entropy;
use std::sync::Arc;
use std::time::Duration;

/// A delay that doubles with each use, up to a maximum.
pub struct Backoff {
    first: Duration,
    max: Duration,
    uses: u32,
    jitter: Option<Arc<dyn Entropy>>,
}

impl Backoff {
    /// Starts with `first`.
    pub fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, uses: 0, jitter: None }
    }

    /// Shortens each delay by up to half, so that the clients of a failed node do not all return at the same moment.
    #[must_use]
    pub fn with_jitter(self, entropy: Arc<dyn Entropy>) -> Self {
        Self { jitter: Some(entropy), ..self }
    }

    /// Returns to the first delay. Call it after a success.
    pub fn reset(&mut self) {
        self.uses = 0;
    }

    /// The delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.uses = self.uses.saturating_add(1);
        let delay = self.after(self.uses);
        let Some(entropy) = &self.jitter else { return delay };

        let half_micros = u64::try_from((delay / 2).as_micros()).unwrap_or(u64::MAX).max(1);
        delay / 2 + Duration::from_micros(entropy.next_u64() % half_micros)
    }

    /// The delay after this many failures in a row, without jitter.
    pub fn after(&self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed(u64);
    impl Entropy for Fixed {
        fn next_u64(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [2, 4, 8, 10, 10]);

        backoff.reset();
        let mut shortest = backoff.with_jitter(Arc::new(Fixed(0)));
        assert_eq!(shortest.next_delay().as_secs(), 1);
        assert!(shortest.with_jitter(Arc::new(Fixed(u64::MAX))).next_delay() <= Duration::from_secs(4));
    }
}
