//! The publishers of a trial (one run of `quorate prove`). Each has its own client and session, and publishes at a
//! steady rate. Their clients are spread evenly over the nodes.

use crate::checker::Outcome;
use crate::pacer::Pacer;
use crate::payload::MessageId;
use crate::trial::Trial;
use quorate_client::{Client, Confirmation, Message, PublishError, PublisherOptions};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Maximum number of unconfirmed messages per publisher.
pub(crate) const WINDOW_MESSAGES: u32 = 1_000;

/// Time without a confirm after which the outcome is unknown. It is far longer than any planned outage.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the publisher with this `index` until `stop` is set, then waits for the outcome of every message.
pub(crate) async fn publish(client: Client, trial: Arc<Trial>, index: u32, stop: watch::Receiver<bool>) {
    let history = &trial.history;
    let options = PublisherOptions {
        window_messages: WINDOW_MESSAGES,
        timeout: CONFIRM_TIMEOUT,
        // The trial must test publishing through every node, not only through the leader.
        prefer_leader: false,
        ..PublisherOptions::default()
    };
    let publisher = client.publisher(options);
    let (pending_confirms, confirmations) = mpsc::unbounded_channel();
    let recorder = tokio::spawn(record_outcomes(confirmations, Arc::clone(&trial)));

    let mut pacer = Pacer::new(&trial.options);
    while !*stop.borrow() {
        for _ in 0..pacer.next_burst().await {
            let Some(id) = history.checker.lock().record_send(index) else { return };
            let message = Message::new(id.payload(history.trial_id, trial.options.message_bytes))
                .routing_key(format!("prove.{}", id.publisher))
                .key(id.key_bytes().to_vec());
            match publisher.send(&trial.topic, message).await {
                // The channel is open as long as this task lives.
                Ok(confirmation) => drop(pending_confirms.send((id, confirmation))),
                Err(error) => history.record_outcome(id, classify_error(&error)),
            }
        }
    }
    drop(pending_confirms);
    // Every outcome arrives within the publisher's timeout.
    let _ = recorder.await;
}

async fn record_outcomes(mut pending: mpsc::UnboundedReceiver<(MessageId, Confirmation)>, trial: Arc<Trial>) {
    while let Some((id, confirmation)) = pending.recv().await {
        let outcome = match confirmation.await {
            Ok(receipt) => Outcome::Confirmed { offset: Some(receipt.offset) },
            Err(error) => classify_error(&error),
        };
        trial.history.record_outcome(id, outcome);
    }
}

/// Classifies an error. Only a definite failure counts as refused: after a timeout, the message may have been stored.
fn classify_error(error: &PublishError) -> Outcome {
    match error {
        PublishError::Refused(_) | PublishError::NotSent { .. } => Outcome::Refused,
        PublishError::TimedOut { .. }
        | PublishError::OutcomeUnknown
        | PublishError::Duplicate
        | PublishError::Closed => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_definite_failures_count_as_refused() {
        let after = Duration::from_secs(1);
        assert_eq!(classify_error(&PublishError::NotSent { after, last: None }), Outcome::Refused);
        for unsure in
            [PublishError::TimedOut { after, last: None }, PublishError::OutcomeUnknown, PublishError::Closed]
        {
            assert_eq!(classify_error(&unsure), Outcome::Unknown);
        }
    }
}
