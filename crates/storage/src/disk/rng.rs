//! A small seeded random number generator and the latency of the simulated disk and store. A seed produces the same
//! faults on every platform.

use std::time::Duration;

/// SplitMix64 (Steele, Lea, Flood 2014).
#[derive(Clone, Debug, Default)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next() % bound }
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a duration less than `max`. If `max` is zero, returns zero and draws no number.
    pub(crate) fn duration_below(&mut self, max: Duration) -> Duration {
        let max = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        if max == 0 { Duration::ZERO } else { Duration::from_micros(self.below(max)) }
    }
}

/// Waits for the latency of a simulated call. Always yields, because a real disk never completes a call immediately.
pub(crate) async fn wait_for_latency(latency: Duration) {
    if latency.is_zero() { tokio::task::yield_now().await } else { tokio::time::sleep(latency).await }
}
