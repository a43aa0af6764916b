//! The rates of a queue, from the events that the cluster has counted. They need no earlier sample.

use quorate_types::ACTIVITY_INTERVAL;
use quorate_wire::v1;
use std::time::Duration;

/// Events per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct EventRates {
    pub(super) routed: f64,
    pub(super) acked: f64,
    pub(super) retried: f64,
    pub(super) failed: f64,
}

impl EventRates {
    /// The rates over the `window` before the current interval, and the elapsed part of that interval.
    pub(super) fn over(stats: &v1::QueueStats, window: Duration, now_ms: u64) -> Self {
        let length_ms = 1_000 * window.as_secs() + now_ms % (1_000 * ACTIVITY_INTERVAL.as_secs());
        let start_ms = now_ms.saturating_sub(length_ms);

        let intervals = stats.activity.iter().flat_map(|activity| &activity.intervals);
        let intervals = intervals.filter(|interval| interval.start_ms >= start_ms);
        let rate = |count: fn(&v1::ActivityInterval) -> u64| {
            intervals.clone().map(count).fold(0, u64::saturating_add) as f64 * 1_000.0 / length_ms as f64
        };

        Self {
            routed: rate(|interval| interval.routed),
            acked: rate(|interval| interval.acked),
            retried: rate(|interval| interval.redelivered),
            failed: rate(|interval| interval.failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_count_only_the_intervals_in_their_window() {
        let intervals = [(30_000, 1_000), (40_000, 500), (90_000, 100), (100_000, 50)]
            .map(|(start_ms, acked)| v1::ActivityInterval { start_ms, acked, ..Default::default() });
        let activity = Some(v1::QueueActivity { intervals: intervals.into(), ..Default::default() });
        let stats = v1::QueueStats { activity, ..Default::default() };
        let acked = |seconds, now_ms| EventRates::over(&stats, Duration::from_secs(seconds), now_ms).acked;

        assert_eq!([acked(10, 105_000), acked(60, 105_000), acked(60, 170_000)], [10.0, 10.0, 0.0]);
    }
}
