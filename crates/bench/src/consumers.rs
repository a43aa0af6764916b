//! The consumer task of a load: acks each delivery and records its end-to-end latency.

use crate::error::BenchError;
use crate::latency::LatencyHistogram;
use crate::load::Counters;
use crate::payload;
use crate::target::{Consumer, Target};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;
use tokio::time::Instant;

/// Consumes until `done` is set, and returns the end-to-end latencies. Producers timestamp each payload with the time
/// since `started`, so both ends use the same clock.
pub(crate) async fn consume<T: Target>(
    mut consumer: T::Consumer,
    started: Instant,
    counters: Arc<Counters>,
    mut done: watch::Receiver<bool>,
) -> Result<LatencyHistogram, BenchError<T::Error>> {
    let mut latency = LatencyHistogram::new();
    loop {
        let delivery = tokio::select! {
            biased;
            delivery = consumer.next() => delivery,
            _ = done.wait_for(|done| *done) => break,
        };
        let Some(delivery) = delivery else { break };
        let delivery = delivery.map_err(BenchError::Consume)?;
        let sent_at = payload::send_time(&delivery.payload)
            .ok_or(BenchError::ForeignMessage { bytes: delivery.payload.len() })?;
        latency.record(started.elapsed().saturating_sub(sent_at));
        if !delivery.redelivered {
            counters.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }
    consumer.close().await;
    Ok(latency)
}
