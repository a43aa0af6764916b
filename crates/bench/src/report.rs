//! The results of a load. The field names are part of the JSON output and of `docs/reference/benchmarks.json`.

use crate::latency::LatencyHistogram;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The result of a load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The number of producers.
    pub producers: u32,
    /// The maximum number of unconfirmed messages per producer.
    pub window: u32,
    /// The payload size in bytes.
    pub message_bytes: usize,
    /// Set only for [`Pace::Flood`](crate::Pace::Flood).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flood: Option<FloodStats>,
    /// Throughput of confirms, and latency from send to confirm.
    pub publish: StageStats,
    /// Throughput of deliveries, and latency from send to delivery. `None` if the load has no consumers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver: Option<StageStats>,
}

/// Message counts of a load that offers more than the broker can accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloodStats {
    /// The number of scheduled messages.
    pub offered: u64,
    /// The number of scheduled messages that were sent. The others were skipped because they could not be sent in time.
    pub sent: u64,
    /// The number of sent messages that were refused or timed out.
    pub failed: u64,
}

/// Throughput and latency of either publishing or delivery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageStats {
    /// The number of confirms or deliveries. Deliveries include redeliveries and warm-up messages, but confirms exclude
    /// the warm-up.
    pub messages: u64,
    /// The duration of the measurement.
    pub seconds: f64,
    /// Throughput in messages per second.
    pub messages_per_second: f64,
    /// Payload throughput in millions of bytes per second.
    pub megabytes_per_second: f64,
    /// Latency, measured from each message's send time. With [`Pace::OpenLoop`](crate::Pace::OpenLoop), that is the
    /// scheduled time.
    pub latency_ms: Quantiles,
}

/// Latencies in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    #[serde(rename = "p99.9")]
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

impl StageStats {
    /// Computes throughput and latency quantiles from a message count, the payload size and the elapsed time.
    #[expect(clippy::cast_precision_loss, reason = "rates are shown with three digits")]
    pub(crate) fn new(
        messages: u64,
        message_bytes: usize,
        elapsed: Duration,
        latency: &LatencyHistogram,
    ) -> Self {
        // Report a rate of zero, not infinity, if no time has elapsed.
        let seconds = elapsed.as_secs_f64();
        let rate = if seconds > 0.0 { messages as f64 / seconds } else { 0.0 };
        let ms = |d: Duration| d.as_secs_f64() * 1000.0;
        Self {
            messages,
            seconds,
            messages_per_second: rate,
            megabytes_per_second: rate * message_bytes as f64 / 1e6,
            latency_ms: Quantiles {
                p50: ms(latency.quantile(0.5)),
                p99: ms(latency.quantile(0.99)),
                p999: ms(latency.quantile(0.999)),
                max: ms(latency.max()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_computed_from_count_and_duration() {
        let stage = StageStats::new(1_000, 256, Duration::from_secs(2), &LatencyHistogram::new());
        assert!((stage.messages_per_second - 500.0).abs() < 1e-9);
        assert!((stage.megabytes_per_second - 0.128).abs() < 1e-9);
        let none = StageStats::new(0, 256, Duration::ZERO, &LatencyHistogram::new());
        assert!(none.messages_per_second.abs() < f64::EPSILON);
    }
}
