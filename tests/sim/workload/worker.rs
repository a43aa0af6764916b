//! A worker: a consumer that acks each message and publishes a result for it in one commit.

use super::publisher::{TIMEOUT, report_outcome};
use super::{Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Verdict, payload};
use crate::rng::Rng;
use futures::future::LocalBoxFuture;
use quorate_client::{
    Client, Commit, Delivery, Message, PublishError, Publisher, PublisherOptions, Reason, Receipt,
};
use std::time::Duration;

/// Longer than any outage, because an expired session would leave the outcome of a commit unknown.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);

/// The publisher through which a consumer commits its acks and results.
pub(super) struct Worker {
    publisher: Publisher,
    /// The oracle's number for the publisher.
    number: u64,
    /// Number and name of the results topic.
    results: (u64, String),
}

impl Worker {
    /// Creates a worker that publishes to the topic `results`.
    pub(super) fn new(
        shared: &Shared,
        client: &Client,
        host: u64,
        results: (u64, String),
        rng: &mut Rng,
    ) -> Self {
        let options =
            PublisherOptions { timeout: TIMEOUT, session_timeout: SESSION_TIMEOUT, ..Default::default() };
        let number = rng.next();
        shared.publishers.borrow_mut().push((host, number));
        Self { publisher: client.publisher(options), number, results }
    }

    /// Queues a commit that acks the delivery and publishes a result. The returned future waits for the response. If
    /// the commit fails or its outcome is unknown, the future nacks the delivery, so the message is redelivered unless
    /// the commit was applied.
    pub(super) async fn commit<'a>(
        &self,
        shared: &'a Shared,
        queue: u64,
        delivery: Delivery,
    ) -> LocalBoxFuture<'a, ()> {
        let (topic, name) = &self.results;
        let sent = SentMessage {
            topic: *topic,
            publisher: self.number,
            routing_key: String::new(),
            key: None,
            scheduled: false,
            marked: false,
            at: now(),
        };
        let uid = shared.oracle.borrow_mut().record_publish(sent);
        let pending = PendingCommit(shared, uid);
        let commit = Commit::new().ack(&delivery).publish(name.as_str(), Message::new(payload(uid, 8)));
        let sent = self.publisher.send_commit(commit).await;
        Box::pin(async move {
            let answer = match sent {
                Ok(confirmation) => confirmation.await,
                Err(error) => Err(error),
            };
            pending.report_response(queue, &delivery, answer).await;
        })
    }
}

/// A commit that is waiting for its response. If the consumer leaves first, dropping this marks the outcome as unknown.
struct PendingCommit<'a>(&'a Shared, MessageUid);

impl PendingCommit<'_> {
    async fn report_response(
        &self,
        queue: u64,
        delivery: &Delivery,
        answer: Result<Vec<Receipt>, PublishError>,
    ) {
        let Self(shared, uid) = *self;
        let (position, attempt) = (delivery.position, delivery.attempt);
        let settled = |verdict| {
            shared.oracle.borrow_mut().record_settlement(queue, position, attempt, verdict);
        };
        crate::trace::detail(format_args!(
            "s{queue} position {position} attempt {attempt} is committed with message {}: {answer:?}",
            uid.0
        ));
        match answer {
            Ok(receipts) => {
                report_outcome(shared, uid, receipts.first().copied().ok_or(PublishError::Closed));
                settled(Verdict::Ack);
            }
            Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => {
                shared.oracle.borrow_mut().record_outcome(uid, Outcome::Failed);
            }
            Err(error) => {
                report_outcome(shared, uid, Err(error));
                if delivery.nack().await.is_ok() {
                    settled(Verdict::Nack);
                }
            }
        }
    }
}

impl Drop for PendingCommit<'_> {
    fn drop(&mut self) {
        self.0.oracle.borrow_mut().history.mark_unknown(self.1);
    }
}
