//! The task that runs one producer during a measurement. It publishes at a fixed rate, or as fast as its window (the
//! limit on unconfirmed messages) allows, and records confirm latencies. The module `flood` has the send loop for
//! overload measurements.

use crate::error::BenchError;
use crate::latency::LatencyHistogram;
use crate::load::{Shared, StopCondition};
use crate::pace::{Pace, ticks};
use crate::payload::PayloadBuilder;
use crate::report::FloodStats;
use crate::target::Producer;
use futures::stream::{StreamExt as _, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tokio::time::Instant;

/// The measurements of one producer.
#[derive(Debug)]
pub(crate) struct ProducerResult {
    pub(crate) latency: LatencyHistogram,
    /// The time from the first send to the last confirm.
    pub(crate) elapsed: Duration,
    /// Set only for [`Pace::Flood`].
    pub(crate) flood: Option<FloodStats>,
}

/// Passes the send time and the confirm of each message to the task that awaits the confirms.
pub(crate) type ConfirmSender<P> = mpsc::UnboundedSender<(Instant, <P as Producer>::Confirm)>;

/// One producer and its share of the load.
pub(crate) struct ProducerTask<P> {
    pub(crate) producer: P,
    pub(crate) shared: Arc<Shared>,
    pub(crate) index: u32,
}

impl<P: Producer> ProducerTask<P> {
    /// Publishes until the load ends, then waits for the outstanding confirms.
    pub(crate) async fn run(
        mut self,
        latency: LatencyHistogram,
    ) -> Result<ProducerResult, BenchError<P::Error>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let started_at = Instant::now();
        let confirms = tokio::spawn(await_confirms::<P>(receiver, Arc::clone(&self.shared), latency));
        let send_result = match self.shared.load.pace {
            Pace::Flood { per_second } => Ok(Some(self.flood(per_second, started_at, sender).await)),
            Pace::ClosedLoop | Pace::OpenLoop { .. } => {
                self.send_all(started_at, sender).await.map(|()| None)
            }
        };
        let (latency, failed) = confirms.await??;
        let flood = send_result?.map(|stats| FloodStats { failed: stats.failed + failed, ..stats });
        Ok(ProducerResult { latency, elapsed: started_at.elapsed(), flood })
    }

    /// Publishes one message to each topic, so that opening sessions and finding leaders is not part of the
    /// measurement.
    pub(crate) async fn warm_up(mut self) -> Result<Self, BenchError<P::Error>> {
        let mut payloads = PayloadBuilder::new(self.shared.load.message_bytes, self.index);
        for topic in &self.shared.layout.topics {
            let payload = payloads.build(self.shared.started.elapsed());
            let send_result = self.producer.send(topic, &self.shared.load.routing_key, payload).await;
            send_result.map_err(BenchError::Publish)?.await.map_err(BenchError::Publish)?;
            self.shared.confirmed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self)
    }

    async fn send_all(
        mut self,
        started_at: Instant,
        confirm_sender: ConfirmSender<P>,
    ) -> Result<(), BenchError<P::Error>> {
        let mut payloads = PayloadBuilder::new(self.shared.load.message_bytes, self.index);
        let routing_key = format!("{}.{}", self.shared.load.routing_key, self.index);
        let mut schedule = self.start_schedule(started_at);
        for (count, topic) in (0..).zip(self.shared.layout.topics.iter().cycle()) {
            let send_time = match &mut schedule {
                Some(due) => due.recv().await,
                None => Some(Instant::now()).filter(|now| self.should_send(count, started_at, *now)),
            };
            let Some(send_time) = send_time else { return Ok(()) };
            let payload = payloads.build(send_time.saturating_duration_since(self.shared.started));
            let confirm =
                self.producer.send(topic, &routing_key, payload).await.map_err(BenchError::Publish)?;
            // The window limits the length of this channel. If the channel is closed, a confirm has failed and the
            // confirm task returns that error.
            if confirm_sender.send((send_time, confirm)).is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Whether the producer should send another message after `count` messages.
    pub(crate) fn should_send(&self, count: u64, started_at: Instant, now: Instant) -> bool {
        let load = &self.shared.load;
        load.until.should_send(load.producers, self.index, count, now.saturating_duration_since(started_at))
    }

    /// Starts the timer for [`Pace::OpenLoop`]. Returns `None` for other paces.
    fn start_schedule(&self, started_at: Instant) -> Option<mpsc::UnboundedReceiver<Instant>> {
        let Pace::OpenLoop { per_second } = self.shared.load.pace else { return None };
        let (producers, index, until) = (self.shared.load.producers, self.index, self.shared.load.until);
        let period = Duration::from_secs(1) * producers / per_second.max(1);
        // Stagger the producers evenly over one period.
        let offset = period * index / producers;
        Some(ticks(period, offset, started_at, move |count, due| {
            until.should_send(producers, index, count, due.saturating_duration_since(started_at))
        }))
    }
}

impl StopCondition {
    fn should_send(self, producers: u32, index: u32, count: u64, elapsed: Duration) -> bool {
        match self {
            Self::Elapsed(duration) => elapsed < duration,
            Self::Messages(total) => count < share(total, producers, index),
        }
    }
}

/// Awaits the confirms. Returns their latencies and the number of failed ones. Only a [`Pace::Flood`] continues after a
/// failed confirm.
///
/// With several topics, confirms are awaited concurrently, except in a flood. Other brokers' clients free a slot in the
/// window only when its confirm is polled, so awaiting confirms in order would let one slow topic block the others. A
/// flood runs only against Quorate, whose client does not need this.
async fn await_confirms<P: Producer>(
    mut sent: mpsc::UnboundedReceiver<(Instant, P::Confirm)>,
    shared: Arc<Shared>,
    mut latency: LatencyHistogram,
) -> Result<(LatencyHistogram, u64), BenchError<P::Error>> {
    let mut failed = 0;
    let is_flood = matches!(shared.load.pace, Pace::Flood { .. });
    let sent = poll_fn(|context| sent.poll_recv(context));
    let await_confirm =
        |(send_time, confirm): (Instant, P::Confirm)| async move { confirm.await.map(|()| send_time) };
    let confirmed = if shared.layout.topics.len() > 1 && !is_flood {
        sent.map(await_confirm).buffer_unordered(usize::MAX).left_stream()
    } else {
        sent.then(await_confirm).right_stream()
    };
    let mut confirmed = pin!(confirmed);
    // Bypass Tokio's cooperative budget. With thousands of pending confirms, receiving new ones would use up the budget
    // and no confirm would be polled.
    while let Some(confirmed) = unconstrained(confirmed.next()).await {
        match confirmed {
            Ok(send_time) => {
                latency.record(send_time.elapsed());
                shared.confirmed.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) if is_flood => failed += 1,
            Err(error) => return Err(BenchError::Publish(error)),
        }
    }
    Ok((latency, failed))
}

/// Returns one producer's share of `total`. The shares of all producers add up to `total`.
fn share(total: u64, producers: u32, index: u32) -> u64 {
    let producers = u64::from(producers.max(1));
    total / producers + u64::from(u64::from(index) < total % producers)
}

#[cfg(test)]
mod tests {
    use super::share;

    #[test]
    fn shares_add_up_to_total() {
        for (total, producers) in [(10, 3), (3, 10), (0, 4), (100, 1)] {
            assert_eq!((0..producers).map(|i| share(total, producers, i)).sum::<u64>(), total);
        }
    }
}
