//! [`Commit`], a builder for settling and publishing messages atomically.

use crate::consumer::Delivery;
use crate::message::Message;
use bytes::Bytes;
use quorate_wire::v1;
use std::collections::BTreeMap;

/// Deliveries to settle and messages to publish atomically, in one log entry.
///
/// Use it to process messages exactly once: ack a message and publish its results in one commit. Either both happen or
/// neither does, even if the worker or a node crashes. After a refusal, the message is still unsettled. After any other
/// error, such as a timeout, the commit may have been applied.
///
/// ```no_run
/// # use quorate_client::{Commit, Consumer, Message, Publisher, PublishError, Reason};
/// # async fn work(mut orders: Consumer, publisher: Publisher) -> Result<(), Box<dyn std::error::Error>> {
/// while let Some(delivery) = orders.next().await {
///     let delivery = delivery?;
///     let invoice = Message::new(delivery.message.payload.clone());
///     match publisher.commit(Commit::new().ack(&delivery).publish("invoices", invoice)).await {
///         Ok(_) => {}
///         // The lease has expired, and the message is redelivered, possibly to another worker.
///         Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => {}
///         Err(error) => return Err(error.into()),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Commit {
    /// Settlements, keyed by queue, consumer identity and epoch (the number of the consumer's attach).
    settles: BTreeMap<(String, Bytes, u64), Vec<v1::Settlement>>,
    publishes: Vec<(String, Message)>,
    must_store: bool,
}

impl Commit {
    /// Creates an empty commit.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Acks a delivery as part of the commit. Do not settle the delivery in another way, unless the commit is refused.
    #[must_use]
    pub fn ack(self, delivery: &Delivery) -> Self {
        self.settle(delivery, v1::Verdict::Ack)
    }

    /// Nacks a delivery as part of the commit, with the same effect as [`Delivery::nack`].
    #[must_use]
    pub fn nack(self, delivery: &Delivery) -> Self {
        self.settle(delivery, v1::Verdict::Nack)
    }

    /// Rejects a delivery as part of the commit. See [`Delivery::reject`].
    #[must_use]
    pub fn reject(self, delivery: &Delivery) -> Self {
        self.settle(delivery, v1::Verdict::Reject)
    }

    /// Publishes a message as part of the commit, after the messages that were added earlier.
    #[must_use]
    pub fn publish(mut self, topic: impl Into<String>, message: Message) -> Self {
        self.publishes.push((topic.into(), message));
        self
    }

    /// Refuses the commit unless all of its messages are stored. It then fails with `ALREADY_PUBLISHED` if a topic
    /// recognizes a message ID, and with `UNROUTABLE` if a message matches no binding and its topic has no retention.
    #[must_use]
    pub fn must_store(self) -> Self {
        Self { must_store: true, ..self }
    }

    fn settle(mut self, delivery: &Delivery, verdict: v1::Verdict) -> Self {
        let settles = self.settles.entry(delivery.lease_holder()).or_default();
        let failure = delivery.failure_for(verdict);
        settles.push(v1::Settlement { failure, ..settlement(delivery.position, delivery.attempt, verdict) });
        self
    }

    /// Splits the commit into its settlements, merged into as few ranges as possible, and its messages.
    pub(crate) fn into_parts(self) -> (v1::Commit, Vec<(String, Message)>) {
        let settle = |((queue, identity, epoch), settles)| v1::CommitSettle {
            queue,
            identity,
            epoch,
            settlements: ranges(settles),
        };
        let settles = self.settles.into_iter().map(settle).collect();
        (v1::Commit { settles, must_store: self.must_store }, self.publishes)
    }
}

/// The settlement of a single delivery.
fn settlement(position: u64, attempt: u32, verdict: v1::Verdict) -> v1::Settlement {
    v1::Settlement {
        first: position,
        last: position,
        attempt,
        verdict: verdict.into(),
        delay_ms: None,
        failure: String::new(),
    }
}

/// Merges the settlements of consecutive positions into ranges. Duplicates are kept, so that the node refuses the commit.
fn ranges(mut settles: Vec<v1::Settlement>) -> Vec<v1::Settlement> {
    settles.sort_by_key(|settle| settle.first);
    let mut ranges: Vec<v1::Settlement> = Vec::new();
    for next in settles {
        let is_continued = |range: &v1::Settlement| {
            range.last.checked_add(1) == Some(next.first)
                && (range.attempt, range.verdict) == (next.attempt, next.verdict)
                && range.failure == next.failure
        };
        match ranges.last_mut() {
            Some(range) if is_continued(range) => range.last = next.last,
            _ => ranges.push(next),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::Verdict::{Ack, Nack};

    #[test]
    fn consecutive_deliveries_are_merged_and_duplicates_are_kept() {
        let settles = [(7, 1, Ack), (5, 1, Ack), (6, 1, Ack), (8, 2, Ack), (9, 2, Nack), (7, 1, Ack)];
        let settles =
            settles.map(|(position, attempt, verdict)| settlement(position, attempt, verdict)).to_vec();
        let found: Vec<_> = ranges(settles).iter().map(|s| (s.first, s.last, s.attempt, s.verdict)).collect();
        let (ack, nack) = (Ack as i32, Nack as i32);
        assert_eq!(found, [(5, 7, 1, ack), (7, 7, 1, ack), (8, 8, 2, ack), (9, 9, 2, nack)]);
    }
}
