//! A token bucket for rate limits. It refills steadily and allows a burst of one second's worth.

use std::time::Duration;
use tokio::time::Instant;

/// The capacity of the bucket: after a pause, the amount that the rate allows in this time may be taken at once.
const BURST: Duration = Duration::from_secs(1);

/// A rate limiter that uses the generic cell rate algorithm. It stores only the time at which everything taken so far
/// would have passed at the configured rate, which is exact for any rate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bucket {
    drained_at: Option<Instant>,
}

impl Bucket {
    /// Returns how long to wait before the next [`Self::take`]. When the wait is zero, any amount may be taken, so a
    /// request larger than the bucket also passes. The next request then waits for the excess.
    pub(super) fn wait_time(&self, now: Instant) -> Duration {
        self.drained_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now).saturating_sub(BURST))
    }

    /// Takes `amount` at a rate of `per_second`, which must not be 0.
    pub(super) fn take(&mut self, amount: u64, per_second: u64, now: Instant) {
        let start = self.drained_at.map_or(now, |at| at.max(now));
        // Ten years: longer than any client waits, and small enough not to overflow an `Instant`.
        const COST_MAX: Duration = Duration::from_secs(315_360_000);
        let rate = per_second.max(1);
        let nanos = u128::from(amount % rate) * 1_000_000_000 / u128::from(rate);
        let fraction = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let cost = Duration::from_secs(amount / rate).saturating_add(fraction).min(COST_MAX);
        self.drained_at = start.checked_add(cost).or(self.drained_at);
    }

    /// Lets the amount that has not drained yet drain at the new rate. `None` means no limit.
    pub(super) fn change_rate(&mut self, old: Option<u64>, new: Option<u64>, now: Instant) {
        if old == new {
            return;
        }

        let remaining = self.drained_at.take().map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if let Some((old, new)) = old.zip(new) {
            let amount = remaining.as_nanos().saturating_mul(u128::from(old)) / 1_000_000_000;
            self.take(u64::try_from(amount).unwrap_or(u64::MAX), new, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_second_burst_then_the_rate() {
        let (mut bucket, now) = (Bucket::default(), Instant::now());
        let at = |ms: u64| now + Duration::from_millis(ms);
        for _ in 0..=10 {
            assert_eq!(bucket.wait_time(now), Duration::ZERO);
            bucket.take(1, 10, now);
        }
        assert_eq!(bucket.wait_time(now), Duration::from_millis(100));
        assert_eq!(
            (bucket.wait_time(at(99)), bucket.wait_time(at(100))),
            (Duration::from_millis(1), Duration::ZERO)
        );
        bucket.take(1, 10, at(100));
        assert_eq!(bucket.wait_time(at(100)), Duration::from_millis(100));
        // After a pause, the burst is again one second's worth and no more.
        assert_eq!(bucket.wait_time(at(60_000)), Duration::ZERO);
        bucket.take(25, 10, at(60_000));
        assert_eq!(bucket.wait_time(at(60_000)), Duration::from_millis(1_500));
    }

    #[test]
    fn throughput_never_exceeds_rate_plus_burst() {
        let (mut bucket, begun) = (Bucket::default(), Instant::now());
        let (mut now, mut taken) = (begun, 0);
        while now < begun + Duration::from_secs(30) {
            now += bucket.wait_time(now);
            bucket.take(7, 1_000, now);
            taken += 7;
        }
        assert!((30_000..=31_014).contains(&taken), "{taken}");
    }

    #[test]
    fn no_amount_overflows() {
        let (mut bucket, now) = (Bucket::default(), Instant::now());
        for _ in 0..3 {
            bucket.take(u64::MAX, 1, now);
            bucket.take(u64::MAX, u64::MAX, now);
        }
        assert!(bucket.wait_time(now) > Duration::from_secs(1_000_000));
    }
}
