//! A latency histogram with constant memory and three significant digits.

use hdrhistogram::Histogram;
use std::time::Duration;

/// The largest recordable latency, 10 minutes. Larger values are clamped.
const MICROS_MAX: u64 = 600_000_000;

/// A distribution of durations from 1 µs to 10 minutes.
#[derive(Clone, Debug)]
pub(crate) struct LatencyHistogram(Option<Histogram<u64>>);

impl LatencyHistogram {
    /// Creates an empty histogram.
    pub(crate) fn new() -> Self {
        // The bounds are valid, so this is always `Some`.
        Self(Histogram::new_with_bounds(1, MICROS_MAX, 3).ok())
    }

    /// Records one sample.
    pub(crate) fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(MICROS_MAX);
        if let Some(histogram) = &mut self.0 {
            histogram.saturating_record(micros.max(1));
        }
    }

    /// Adds all samples of `other`.
    pub(crate) fn merge(&mut self, other: &Self) {
        if let (Some(histogram), Some(other)) = (&mut self.0, &other.0) {
            // Adding cannot fail, because both histograms have the same bounds.
            let _ = histogram.add(other);
        }
    }

    /// Returns the number of samples.
    pub(crate) fn count(&self) -> u64 {
        self.0.as_ref().map_or(0, Histogram::len)
    }

    /// Returns the latency at a quantile between 0 and 1, or zero if there are no samples.
    pub(crate) fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_micros(self.0.as_ref().map_or(0, |h| h.value_at_quantile(quantile)))
    }

    /// Returns the largest sample.
    pub(crate) fn max(&self) -> Duration {
        Duration::from_micros(self.0.as_ref().map_or(0, Histogram::max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_have_three_significant_digits() {
        let mut all = LatencyHistogram::new();
        for part in [1..=500_u64, 501..=1000] {
            let mut latency = LatencyHistogram::new();
            part.for_each(|ms| latency.record(Duration::from_millis(ms)));
            all.merge(&latency);
        }
        assert_eq!(all.count(), 1000);
        let near = |got: Duration, ms: u64| got.as_secs_f64() / (ms as f64 / 1000.0) - 1.0;
        assert!(near(all.quantile(0.5), 500).abs() < 0.002, "{:?}", all.quantile(0.5));
        assert!(near(all.quantile(0.99), 990).abs() < 0.002);
        assert!(near(all.max(), 1000).abs() < 0.002);
    }

    #[test]
    fn out_of_range_samples_are_clamped() {
        let mut latency = LatencyHistogram::new();
        latency.record(Duration::from_secs(100_000));
        latency.record(Duration::ZERO);
        assert_eq!(latency.count(), 2);
        assert!(latency.max() >= Duration::from_secs(590));
    }
}
