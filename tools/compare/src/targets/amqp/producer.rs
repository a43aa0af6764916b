//! A producer for either version of AMQP. A task owns the connection, because confirms must be read while the producer
//! is not sending.

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use futures::future::{FutureExt, Map};
use quorate_bench::Producer;
use std::sync::Arc;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Resolves when the message is confirmed.
type Confirmation = Map<oneshot::Receiver<Result<()>>, fn(Result<Result<()>, RecvError>) -> Result<()>>;

/// Publishes persistent messages with confirms. After it is dropped, its task still waits for the outstanding confirms.
pub(crate) struct AmqpProducer {
    /// The window limits the length of this queue.
    publishes: mpsc::UnboundedSender<Publish>,
    window: Arc<Semaphore>,
    /// The destination of the last message, so that equal names are not allocated for each message.
    destination: Arc<Destination>,
}

/// The part of a producer that depends on the version of AMQP.
pub(super) trait Publisher: Send + 'static {
    /// Buffers a message.
    fn publish(&mut self, publish: Publish) -> impl Future<Output = Result<()>> + Send;

    /// Writes the buffered messages, and waits for an event. Returns the number of outcomes that it has reported. Cancel safe.
    fn report_outcomes(&mut self) -> impl Future<Output = Result<usize>> + Send;

    fn has_unconfirmed(&self) -> bool;

    fn into_unconfirmed(self) -> impl Iterator<Item = OutcomeSender>;

    fn close(self) -> impl Future<Output = Result<()>> + Send;
}

/// Its receiver may be gone, because the failover benchmark stops waiting for a confirm after a timeout.
pub(super) type OutcomeSender = oneshot::Sender<Result<()>>;

#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub(super) exchange: String,
    pub(super) routing_key: String,
}

pub(super) struct Publish {
    pub(super) destination: Arc<Destination>,
    pub(super) body: Bytes,
    pub(super) outcome: OutcomeSender,
}

impl AmqpProducer {
    /// Starts the task.
    pub(super) fn start(publisher: impl Publisher, window: u32) -> Self {
        let (publishes, receiver) = mpsc::unbounded_channel();
        let window = Arc::new(Semaphore::new(window as usize));

        tokio::spawn(run(publisher, receiver, Arc::clone(&window)));
        Self { publishes, window, destination: Arc::default() }
    }
}

impl Producer for AmqpProducer {
    type Error = anyhow::Error;
    type Confirm = Confirmation;

    async fn send(&mut self, topic: &str, routing_key: &str, payload: Bytes) -> Result<Confirmation> {
        // The task returns the permit when the confirm arrives.
        self.window.acquire().await.context("the connection has ended")?.forget();

        if self.destination.exchange != topic || self.destination.routing_key != routing_key {
            self.destination =
                Arc::new(Destination { exchange: topic.into(), routing_key: routing_key.into() });
        }

        let (outcome, confirmation) = oneshot::channel();
        let publish = Publish { destination: Arc::clone(&self.destination), body: payload, outcome };
        if self.publishes.send(publish).is_err() {
            bail!("the connection has ended");
        }

        Ok(confirmation.map(|outcome| outcome.context("the connection has ended")?))
    }
}

async fn run(
    mut publisher: impl Publisher,
    mut publishes: mpsc::UnboundedReceiver<Publish>,
    window: Arc<Semaphore>,
) {
    let result = publish_all(&mut publisher, &mut publishes, &window).await;
    window.close();

    match result {
        // All messages are confirmed, so a failure to close does not affect the measurement.
        Ok(()) => drop(publisher.close().await),
        Err(error) => {
            for outcome in publisher.into_unconfirmed() {
                let _ = outcome.send(Err(anyhow!("{error}")));
            }
        }
    }
}

async fn publish_all(
    publisher: &mut impl Publisher,
    publishes: &mut mpsc::UnboundedReceiver<Publish>,
    window: &Semaphore,
) -> Result<()> {
    let mut batch = Vec::new();
    let mut is_open = true;

    while is_open || publisher.has_unconfirmed() {
        // `report_outcomes` writes the publishes, so all that are queued go into one write.
        tokio::select! {
            biased;
            count = publishes.recv_many(&mut batch, usize::MAX), if is_open => {
                is_open = count > 0;
                for publish in batch.drain(..) {
                    publisher.publish(publish).await?;
                }
            }
            count = publisher.report_outcomes() => window.add_permits(count?),
        }
    }

    Ok(())
}
