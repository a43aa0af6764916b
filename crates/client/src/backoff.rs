//! Exponential backoff between retries.

use quorate_types::Entropy;
use std::sync::Arc;
use std::time::Duration;

/// The initial delay: about one round trip to another node.
const DELAY_INITIAL: Duration = Duration::from_millis(50);
/// The maximum delay. An election takes a few seconds, and a longer delay would notice its end late.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Exponential backoff with jitter, so that the clients of a failed node do not all reconnect at the same moment.
pub(crate) struct Backoff {
    entropy: Arc<dyn Entropy>,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self { entropy, next: DELAY_INITIAL }
    }

    /// Returns to the initial delay. Called after a success.
    pub(crate) fn reset(&mut self) {
        self.next = DELAY_INITIAL;
    }

    /// Returns the next delay: a random value between half of its nominal length and all of it.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let nominal_delay = self.next;
        self.next = (nominal_delay * 2).min(DELAY_MAX);
        let half_micros = u64::try_from((nominal_delay / 2).as_micros()).unwrap_or(u64::MAX).max(1);
        nominal_delay / 2 + Duration::from_micros(self.entropy.next_u64() % half_micros)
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
        let mut backoff = Backoff::new(Arc::new(Fixed(0)));
        let delays: Vec<_> = (0..8).map(|_| backoff.next_delay()).collect();
        assert_eq!(delays[0], DELAY_INITIAL / 2);
        assert_eq!(delays[1], DELAY_INITIAL);
        assert_eq!(delays[7], DELAY_MAX / 2);
        backoff.reset();
        assert_eq!(backoff.next_delay(), DELAY_INITIAL / 2);
        let mut late = Backoff::new(Arc::new(Fixed(u64::MAX)));
        assert!(late.next_delay() <= DELAY_INITIAL);
    }
}
