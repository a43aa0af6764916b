//! The consumers of a trial (one run of `quorate prove`). They ack most messages, nack a few, and record every delivery
//! and ack in the [`History`].

use crate::checker::ObservedDelivery;
use crate::exclusive::ExclusivityCheck;
use crate::history::History;
use crate::payload::MessageId;
use crate::trial::Trial;
use quorate_client::{Client, Consumer, ConsumerOptions, SettleFuture};
use quorate_types::SplitMix64;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Maximum unsettled messages per consumer. It is small, so that a killed node leaves a queue to redeliver.
pub(crate) const CREDIT: u16 = 200;

/// One in this many first deliveries is nacked, so that redelivery is also tested without faults.
const NACK_ONE_IN: u64 = 50;

/// Delay before a failed attach is retried.
const ATTACH_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Time limit for closing a consumer, and for the results of its last acks, so that a paused node cannot block the
/// trial.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Consumes the trial's queue with the index `queue` until `stop` is set, then waits for the results of
/// the pending acks. With `exclusive`, the consumer attaches only when no other consumer is attached.
pub(crate) async fn consume(
    client: Client,
    trial: Arc<Trial>,
    queue: usize,
    exclusive: Option<ExclusivityCheck>,
    mut stop: watch::Receiver<bool>,
) {
    let name = &trial.queues[queue];
    let (acks, pending_acks) = mpsc::unbounded_channel();
    let recorder = tokio::spawn(record_acks(pending_acks, Arc::clone(&trial), queue));
    loop {
        let mut consumer = tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => break,
            consumer = attach(&client, name, exclusive.as_ref()) => consumer,
        };
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => {}
            () = settle_deliveries(&mut consumer, &trial.history, queue, &acks) => {}
        }
        // Closing requeues the consumer's unsettled messages.
        let _ = timeout(CLOSE_TIMEOUT, consumer.close()).await;
    }
    drop(acks);
    let _ = timeout(CLOSE_TIMEOUT, recorder).await;
}

pub(crate) async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // An error means that the trial was dropped, which is also a reason to stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Attaches a new consumer, and retries until that succeeds.
async fn attach(client: &Client, queue: &str, exclusive: Option<&ExclusivityCheck>) -> Consumer {
    loop {
        if let Some(exclusive) = exclusive {
            exclusive.wait(queue).await;
        }
        let options = ConsumerOptions { credit: CREDIT.into(), ..ConsumerOptions::default() };
        match client.consume(queue, options).await {
            Ok(consumer) => return consumer,
            // Failures are expected while nodes are being killed.
            Err(_) => sleep(ATTACH_RETRY_DELAY).await,
        }
    }
}

async fn settle_deliveries(
    consumer: &mut Consumer,
    history: &History,
    queue: usize,
    acks: &mpsc::UnboundedSender<PendingAck>,
) {
    // The generation increases when the consumer reattaches. The queue then redelivers the consumer's messages, so the
    // checker needs a new attachment id.
    let state = consumer.attachment();
    let mut generation = state.borrow().generation;
    let mut attachment = history.next_attachment_id();
    while let Some(Ok(delivery)) = consumer.next().await {
        let current = state.borrow().generation;
        if current != generation {
            (generation, attachment) = (current, history.next_attachment_id());
        }
        let Some(id) = history.identify(&delivery.message.payload) else { continue };
        let attempt = delivery.attempt;
        let observed = ObservedDelivery { id, offset: delivery.offset, attempt, attachment };
        history.checker.lock().record_delivery(queue, observed);
        if attempt == 1 && is_nacked(history.trial_id, id) {
            drop(delivery.nack());
        } else {
            // The channel is open as long as the consumer's task lives.
            drop(acks.send(PendingAck { id, attempt, settling: delivery.ack() }));
        }
    }
}

pub(crate) fn is_nacked(trial_id: u64, id: MessageId) -> bool {
    SplitMix64::new(trial_id ^ id.sequence).below(NACK_ONE_IN) == 0
}

/// An ack whose result has not arrived yet.
struct PendingAck {
    id: MessageId,
    attempt: u32,
    settling: SettleFuture,
}

async fn record_acks(mut acks: mpsc::UnboundedReceiver<PendingAck>, trial: Arc<Trial>, queue: usize) {
    while let Some(PendingAck { id, attempt, settling }) = acks.recv().await {
        // After an error, the outcome is unknown or the message will be redelivered.
        if settling.await.is_ok() {
            trial.history.checker.lock().record_ack(queue, id, attempt);
        }
    }
}
