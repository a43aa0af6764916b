//! The consumers of the failover benchmark. They continue across node failures and count lost, duplicated and reordered
//! messages. Each payload is the message's sequence number.

use super::{QUEUE, QUIET_PERIOD, STEP_TIMEOUT};
use anyhow::{Context, Result};
use parking_lot::Mutex;
use quorate_bench::{Consumer, Target};
use quorate_client::{Client, ConsumerOptions};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Missing messages count as lost when there has been no delivery for this long.
const LOST_AFTER: Duration = Duration::from_secs(60);

/// The consumer of a third-party broker switches to the next node after this long without a delivery. Longer than a
/// leader's pause and than any election.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before the next node is tried after a failed connection attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of unacked deliveries.
const CREDIT: u32 = 1_000;

/// The sequence numbers that a consumer has received, and counts of anomalies.
#[derive(Debug, Default)]
pub(super) struct DeliveryTracker {
    delivered: BTreeSet<u64>,
    /// This and the following counts are described in [`super::FailoverResult`].
    pub(super) duplicates: u64,
    pub(super) after_ack: Option<u64>,
    pub(super) redelivered: u64,
    pub(super) reorders: u64,
}

impl DeliveryTracker {
    /// Returns how many of the published messages, which are numbered from 0, were not delivered.
    pub(super) fn missing(&self, published: u64) -> u64 {
        (0..published).filter(|number| !self.delivered.contains(number)).count() as u64
    }

    /// Records a delivery and returns its sequence number. `is_redelivery` is the broker's own flag.
    fn record(&mut self, payload: &[u8], is_redelivery: bool) -> Result<u64> {
        let number = payload.first_chunk().map(|number| u64::from_le_bytes(*number));
        let number = number.context("received a message that this benchmark did not publish")?;
        let newest = self.delivered.last().copied();
        if self.delivered.insert(number) {
            self.reorders += u64::from(newest.is_some_and(|newest| newest > number));
        } else if is_redelivery {
            self.redelivered += 1;
        } else {
            self.duplicates += 1;
        }
        Ok(number)
    }

    /// Whether the consumer can stop: publishing has finished (`published_total` is set), and either all messages have
    /// arrived or the last delivery was so long ago that the rest count as lost.
    fn is_finished(&self, published_total: Option<u64>, last_delivery: Instant) -> bool {
        published_total
            .is_some_and(|published| self.missing(published) == 0 || last_delivery.elapsed() > LOST_AFTER)
    }
}

/// Consumes from Quorate and tracks which acks are committed, to detect a delivery after a committed ack.
pub(super) async fn consume_quorate(
    client: Client,
    published_total: watch::Receiver<Option<u64>>,
) -> Result<DeliveryTracker> {
    let options = ConsumerOptions { credit: CREDIT, ..ConsumerOptions::default() };
    let mut consumer = client.consume(QUEUE, options).await?;
    let committed = Arc::new(Mutex::new(BTreeSet::new()));
    let (mut tracker, mut after_ack, mut last_delivery) = (DeliveryTracker::default(), 0, Instant::now());
    loop {
        let delivery = match timeout(QUIET_PERIOD, consumer.next()).await {
            Ok(Some(delivery)) => delivery?,
            Ok(None) => break,
            Err(_) if tracker.is_finished(*published_total.borrow(), last_delivery) => break,
            Err(_) => continue,
        };
        last_delivery = Instant::now();
        let number = tracker.record(&delivery.message.payload, delivery.attempt > 1)?;
        after_ack += u64::from(committed.lock().contains(&number));
        let (ack, committed) = (delivery.ack(), Arc::clone(&committed));
        tokio::spawn(async move {
            if ack.await.is_ok() {
                committed.lock().insert(number);
            }
        });
    }
    consumer.close().await;
    tracker.after_ack = Some(after_ack);
    Ok(tracker)
}

/// Consumes from a third-party broker. Switches to the next node when the current one fails or stops delivering.
pub(super) async fn consume_peer<T: Target + 'static>(
    target: Arc<T>,
    published_total: watch::Receiver<Option<u64>>,
) -> Result<DeliveryTracker> {
    let (mut tracker, mut last_delivery) = (DeliveryTracker::default(), Instant::now());
    for node in (0..3).cycle() {
        if tracker.is_finished(*published_total.borrow(), last_delivery) {
            break;
        }
        // Use a long timeout: if the broker creates the consumer after the client has left, that consumer holds
        // messages that are then not delivered.
        let Ok(Ok(mut consumer)) = timeout(STEP_TIMEOUT, target.consumer(QUEUE, node, CREDIT)).await else {
            sleep(RECONNECT_DELAY).await;
            continue;
        };
        let mut idle_since = Instant::now();
        while idle_since.elapsed() < IDLE_TIMEOUT {
            match timeout(QUIET_PERIOD, consumer.next()).await {
                Ok(Ok(Some(delivery))) => {
                    tracker.record(&delivery.payload, delivery.redelivered)?;
                    (last_delivery, idle_since) = (Instant::now(), Instant::now());
                }
                Ok(_) => break,
                Err(_) if tracker.is_finished(*published_total.borrow(), last_delivery) => break,
                Err(_) => {}
            }
        }
        // Limit the wait, because a paused node does not respond.
        let _ = timeout(QUIET_PERIOD, consumer.close()).await;
    }
    Ok(tracker)
}

#[cfg(test)]
mod tests {
    use super::DeliveryTracker;

    #[test]
    fn repeated_delivery_is_a_duplicate_unless_marked_as_redelivery() {
        let mut tracker = DeliveryTracker::default();
        for (number, is_redelivery) in [(0_u64, false), (2, false), (1, false), (2, true), (0, false)] {
            assert_eq!(tracker.record(&number.to_le_bytes(), is_redelivery).unwrap(), number);
        }
        assert_eq!((tracker.duplicates, tracker.redelivered, tracker.reorders), (1, 1, 1));
        assert_eq!((tracker.missing(3), tracker.missing(5)), (0, 2));
        assert!(tracker.record(b"short", false).is_err());
    }
}
