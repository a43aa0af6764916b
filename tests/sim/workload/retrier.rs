//! A publisher that relies on message IDs for deduplication, like a client that sends single requests without a
//! session.
//!
//! It waits only briefly for each response, then publishes the message again with the same ID in a new session, until
//! it gets a receipt. Sometimes it publishes the message again even after a receipt.

use super::publisher::{ROUTING_KEYS, report_outcome};
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Violation, payload};
use crate::rng::Rng;
use quorate_client::{Message, PublishError, PublisherOptions, Receipt};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

/// Polling interval while there is nothing to send.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    let mut rng = shared.rng("repeater");
    let mut number = new_publisher_number(&shared, host, &mut rng);
    loop {
        let topics = shared.topics.borrow().clone();
        let may_send = shared.phase.get() < Phase::Draining;
        let Some((topic, name)) = topics.get(rng.index(topics.len())).filter(|_| may_send) else {
            shared.pause(IDLE_INTERVAL).await;
            continue;
        };
        let routing_key = rng.pick(&ROUTING_KEYS).unwrap_or("a");
        let sent = SentMessage {
            topic: *topic,
            publisher: number,
            routing_key: routing_key.to_owned(),
            key: None,
            scheduled: false,
            marked: false,
            at: now(),
        };
        let uid = shared.oracle.borrow_mut().record_publish(sent);
        let padding = usize::try_from(rng.below(shared.workload.payload_bytes_max)).unwrap_or(0);
        let message =
            Message::new(payload(uid, padding)).routing_key(routing_key).message_id(format!("m{}", uid.0));
        if publish(&shared, uid, name, &message, &mut rng).await.is_break() {
            number = new_publisher_number(&shared, host, &mut rng);
        }
        let pause = rng.ms(0, 2 * u64::try_from(shared.workload.publish_pause.as_millis()).unwrap_or(0));
        tokio::time::sleep(pause).await;
    }
}

/// Registers a new publisher number for this host. The oracle checks order only among messages with the same number.
fn new_publisher_number(shared: &Shared, host: u64, rng: &mut Rng) -> u64 {
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    number
}

/// Publishes a message until it is confirmed or refused. Returns `Break` if the outcome is unknown, in which case the
/// message may still be stored after later ones.
async fn publish(
    shared: &Shared,
    uid: MessageUid,
    topic: &str,
    message: &Message,
    rng: &mut Rng,
) -> ControlFlow<()> {
    let (mut attempts, mut abandoned, mut confirmed) = (0, false, false);
    loop {
        attempts += 1;
        match attempt(shared, topic, message, rng).await {
            // An abandoned attempt may still be applied later, when the reason for the refusal no longer holds.
            Some(Err(PublishError::Refused(_))) if abandoned && !confirmed => {
                shared.oracle.borrow_mut().record_outcome(uid, Outcome::Unknown);
                return ControlFlow::Break(());
            }
            Some(Err(PublishError::Refused(refusal))) => {
                report_outcome(shared, uid, Err(PublishError::Refused(refusal)));
                return ControlFlow::Continue(());
            }
            Some(Ok(receipt)) => {
                report_receipt(shared, uid, &receipt, attempts);
                confirmed = true;
                if rng.percent(80) {
                    return ControlFlow::Continue(());
                }
            }
            Some(Err(_)) => abandoned = true,
            None => {}
        }
    }
}

fn report_receipt(shared: &Shared, uid: MessageUid, receipt: &Receipt, attempts: u32) {
    crate::trace::detail(format_args!("message {} in attempt {attempts}: {receipt:?}", uid.0));
    if receipt.duplicate && attempts == 1 {
        let detail = format!("the first publish of message {} was reported as a duplicate", uid.0);
        shared.oracle.borrow_mut().report(Violation::new("duplicates", detail));
    }
    shared.oracle.borrow_mut().record_outcome(uid, Outcome::Confirmed { offset: receipt.offset });
}

/// Publishes the message once, in a new session that is never resumed.
async fn attempt(
    shared: &Shared,
    topic: &str,
    message: &Message,
    rng: &mut Rng,
) -> Option<Result<Receipt, PublishError>> {
    let only = rng.percent(30).then(|| rng.between(1, crate::plan::NODES));
    let client = shared.client(rng, only)?;
    let timeout = rng.ms(100, 1_500);
    let publisher = client.publisher(PublisherOptions { timeout, ..PublisherOptions::default() });
    let answer = publisher.publish(topic, message.clone()).await;
    // After a timeout the publisher may keep sending in the background, so the message can still be stored late.
    Some(answer)
}
