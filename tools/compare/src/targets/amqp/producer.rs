//! A connection that publishes over AMQP. A task owns the connection, because confirms must be read while the producer
//! is not sending.

use super::{CHANNEL, Connection};
use anyhow::{Context, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use futures::future::{FutureExt, Map};
use quorate_amqp::client::{ClientError, Confirm, Event, Unconfirmed};
use quorate_amqp::codec::Properties;
use quorate_amqp::codec::method::BasicPublish;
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

#[derive(Default)]
struct Destination {
    exchange: String,
    routing_key: String,
}

struct Publish {
    destination: Arc<Destination>,
    body: Bytes,
    outcome: oneshot::Sender<Result<()>>,
}

impl AmqpProducer {
    /// Starts the task for a connection whose channel is in confirm mode.
    pub(super) fn start(connection: Connection, window: usize) -> Self {
        let (publishes, receiver) = mpsc::unbounded_channel();
        let window = Arc::new(Semaphore::new(window));

        let mut properties = BytesMut::new();
        Properties { delivery_mode: Some(Properties::PERSISTENT), ..Default::default() }
            .encode(&mut properties);

        let unconfirmed = Unconfirmed::default();
        let task = ConnectionTask { connection, properties, unconfirmed, window: Arc::clone(&window) };
        tokio::spawn(task.run(receiver));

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

struct ConnectionTask {
    connection: Connection,
    /// The encoded properties of every message.
    properties: BytesMut,
    unconfirmed: Unconfirmed<oneshot::Sender<Result<()>>>,
    window: Arc<Semaphore>,
}

impl ConnectionTask {
    async fn run(mut self, mut publishes: mpsc::UnboundedReceiver<Publish>) {
        let result = self.publish_all(&mut publishes).await;
        self.window.close();

        match result {
            // All messages are confirmed, so a failure to close does not affect the measurement.
            Ok(()) => drop(self.connection.close().await),
            Err(error) => {
                for outcome in self.unconfirmed.into_values() {
                    let _ = outcome.send(Err(anyhow!("{error}")));
                }
            }
        }
    }

    async fn publish_all(
        &mut self,
        publishes: &mut mpsc::UnboundedReceiver<Publish>,
    ) -> Result<(), ClientError> {
        let mut batch = Vec::new();
        let mut is_open = true;

        while is_open || !self.unconfirmed.is_empty() {
            // `next_event` writes the publishes, so all that are queued go into one write.
            tokio::select! {
                biased;
                count = publishes.recv_many(&mut batch, usize::MAX), if is_open => {
                    is_open = count > 0;
                    batch.drain(..).for_each(|publish| self.publish(publish));
                }
                event = self.connection.next_event() => {
                    if let Event::Confirm(confirm) = event? {
                        self.report(confirm);
                    }
                }
            }
        }

        Ok(())
    }

    fn publish(&mut self, publish: Publish) {
        let method = BasicPublish {
            exchange: publish.destination.exchange.as_bytes(),
            routing_key: publish.destination.routing_key.as_bytes(),
            ..Default::default()
        };

        self.connection.publish(CHANNEL, method, &self.properties, &publish.body);
        self.unconfirmed.push(publish.outcome);
    }

    fn report(&mut self, confirm: Confirm) {
        let outcomes = self.unconfirmed.resolve(confirm);
        let count = outcomes.len();

        for outcome in outcomes {
            let result = if confirm.is_ack { Ok(()) } else { Err(anyhow!("the broker refused a message")) };
            // The failover benchmark stops waiting for a confirm after a timeout.
            let _ = outcome.send(result);
        }

        self.window.add_permits(count);
    }
}
