//! The AMQP consumers, and the workers of `--exactly-once`.
//!
//! Both ack in transactions, because `tx.commit-ok` is the only answer that AMQP gives to an ack.

use super::{CHANNEL, Client, Connector, Interrupted, NO_PROPERTIES, connect, in_time};
use crate::checker::{AmqpAck, AmqpDelivery};
use crate::consumers::{CREDIT, is_nacked, wait_for_stop};
use crate::trial::Trial;
use quorate_amqp::client::{Delivery, Event};
use quorate_amqp::codec::method::{BasicConsume, BasicPublish, TxCommit, TxSelect};
use quorate_types::SplitMix64;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a consumer collects deliveries for one transaction.
const BATCH_TIME: Duration = Duration::from_millis(10);

/// Minimum and maximum time after which a worker drops its connection, in milliseconds.
const WORKER_LIFETIME_MS: (u64, u64) = (300, 2_700);

/// Consumes the trial's queue with the index `queue` until `stop` is set. Connects to `node` first.
pub(crate) async fn consume(trial: Arc<Trial>, queue: usize, node: usize, mut stop: watch::Receiver<bool>) {
    let mut connector = Connector { addresses: &trial.addresses, next: node };

    loop {
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => return,
            _ = settle_deliveries(&trial, queue, &mut connector) => {}
        }
    }
}

/// Moves messages to the trial's second topic until `stop` is set. At random times it drops its connection without a
/// `connection.close`, as a killed process does. Connects to `node` first.
pub(crate) async fn work(trial: Arc<Trial>, node: usize, seed: u64, mut stop: watch::Receiver<bool>) {
    let mut connector = Connector { addresses: &trial.addresses, next: node };
    let mut rng = SplitMix64::new(seed ^ node as u64);

    loop {
        let lifetime = Duration::from_millis(rng.between(WORKER_LIFETIME_MS.0, WORKER_LIFETIME_MS.1));

        tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => return,
            ended = timeout(lifetime, move_deliveries(&trial, &mut connector)) => {
                trial.history.amqp_worker_kills.fetch_add(ended.is_err().into(), Ordering::Relaxed);
            }
        }
    }
}

/// Acks most deliveries of one connection, and requeues a few.
async fn settle_deliveries(
    trial: &Trial,
    queue: usize,
    connector: &mut Connector<'_>,
) -> Result<Infallible, Interrupted> {
    let history = &trial.history;
    let attachment = history.next_attachment_id();

    let mut client = connect(connector).await?;
    start_consumer(&mut client, &trial.queues[queue], Trial::is_exclusive(queue)).await?;

    loop {
        let mut acked = Vec::new();

        for delivery in next_batch(&mut client).await? {
            let Some(id) = history.identify(&delivery.message.body) else { continue };
            let observed = AmqpDelivery { id, is_redelivered: delivery.redelivered, attachment };
            history.checker.lock().record_amqp_delivery(queue, observed);

            if !delivery.redelivered && is_nacked(history.trial_id, id) {
                client.requeue(&delivery);
            } else {
                client.ack(&delivery);
                acked.push(id);
            }
        }
        in_time(client.call(CHANNEL, TxCommit {})).await?;

        let ack = AmqpAck { attachment, newest_attachment: history.newest_attachment_id() };
        acked.into_iter().for_each(|id| history.checker.lock().record_amqp_ack(queue, id, ack));
    }
}

/// Publishes and acks the deliveries of one connection.
async fn move_deliveries(trial: &Trial, connector: &mut Connector<'_>) -> Result<Infallible, Interrupted> {
    let (queue, exchange) = &trial.worker_route;
    let method = BasicPublish { exchange: exchange.as_bytes(), routing_key: b"moved", ..Default::default() };

    let mut client = connect(connector).await?;
    start_consumer(&mut client, queue, false).await?;

    loop {
        for delivery in next_batch(&mut client).await? {
            client.publish(CHANNEL, method, NO_PROPERTIES, &delivery.message.body);
            client.ack(&delivery);
        }
        in_time(client.call(CHANNEL, TxCommit {})).await?;
    }
}

/// An exclusive consumer is refused until the cluster has noticed that the previous one is gone.
async fn start_consumer(client: &mut Client, queue: &str, exclusive: bool) -> Result<(), Interrupted> {
    in_time(client.call(CHANNEL, TxSelect {})).await?;
    in_time(client.set_prefetch(CHANNEL, CREDIT)).await?;
    in_time(client.call(CHANNEL, BasicConsume { queue: queue.as_bytes(), exclusive, ..Default::default() }))
        .await
}

/// Waits for a delivery, and then collects further deliveries for [`BATCH_TIME`].
async fn next_batch(client: &mut Client) -> Result<Vec<Delivery>, Interrupted> {
    let mut batch = vec![next_delivery(client).await?];

    let deadline = Instant::now() + BATCH_TIME;
    while let Ok(delivery) = timeout_at(deadline, next_delivery(client)).await {
        batch.push(delivery?);
    }
    Ok(batch)
}

async fn next_delivery(client: &mut Client) -> Result<Delivery, Interrupted> {
    loop {
        match client.next_event().await? {
            Event::Delivery(delivery) => return Ok(delivery),
            Event::Cancelled { .. } => return Err(Interrupted),
            _ => {}
        }
    }
}
