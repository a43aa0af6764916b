//! The consumer task of a load: acks each delivery and records its end-to-end latency.

use crate::error::BenchError;
use crate::latency::LatencyHistogram;
use crate::load::Shared;
use crate::payload;
use crate::target::Consumer;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Consumes until the load is done, and returns the end-to-end latencies. Producers timestamp each payload with the time
/// since the start of the load, so both ends use the same clock.
pub(crate) async fn consume<C: Consumer>(
    mut consumer: C,
    shared: Arc<Shared>,
) -> Result<LatencyHistogram, BenchError<C::Error>> {
    let mut done = shared.done.subscribe();
    let mut latency = LatencyHistogram::new();
    loop {
        let delivery = tokio::select! {
            biased;
            delivery = consumer.next() => delivery,
            _ = done.wait_for(|done| *done) => break,
        };
        let Some(delivery) = delivery.map_err(BenchError::Consume)? else { break };
        let sent_at = payload::send_time(&delivery.payload)
            .ok_or(BenchError::ForeignMessage { bytes: delivery.payload.len() })?;
        latency.record(shared.started.elapsed().saturating_sub(sent_at));
        if !delivery.redelivered {
            shared.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }
    consumer.close().await;
    Ok(latency)
}
