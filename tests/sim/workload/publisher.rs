//! A publisher client: sends messages to the permanent topics, with one or many in flight.

use super::routes::MARKER_HEADER;
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Violation, payload};
use crate::rng::Rng;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Confirmation, Message, PublishError, Publisher, PublisherOptions, Reason, Receipt};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// After this time without a confirm, the outcome of a publish is unknown. Longer than any single fault.
pub(super) const TIMEOUT: Duration = Duration::from_secs(8);
/// The shorter timeouts let a session expire during a long outage.
const SESSION_TIMEOUTS: [Duration; 3] =
    [Duration::from_secs(10), Duration::from_secs(11), Duration::from_secs(60)];
/// Polling interval while the publisher cannot send.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
/// A TTL that never expires: longer than any run or clock jump.
const LONG_TTL: Duration = Duration::from_secs(365 * 24 * 3_600);
pub(super) const ROUTING_KEYS: [&str; 5] = ["a", "a.b", "b.a", "b.c.d", "c"];

type Answer = Pin<Box<dyn Future<Output = (MessageUid, Result<Receipt, PublishError>)>>>;

pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    let mut rng = shared.rng("publisher");
    // Some publishers know only one node, whatever happens to it. The others can use any node.
    let only = rng.percent(30).then(|| rng.between(1, crate::plan::NODES));
    let Some(client) = shared.client(&mut rng, only) else { return };
    let options = PublisherOptions {
        timeout: TIMEOUT,
        session_timeout: rng.pick(&SESSION_TIMEOUTS).unwrap_or(TIMEOUT),
        prefer_leader: rng.percent(40),
        mandatory: rng.percent(20),
        ..PublisherOptions::default()
    };
    let mandatory = options.mandatory;
    let publisher = client.publisher(options);
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    let window = usize::try_from(rng.between(1, shared.workload.window)).unwrap_or(1);
    let mut waiting: FuturesUnordered<Answer> = FuturesUnordered::new();
    loop {
        let can_send = waiting.len() < window && shared.phase.get() < Phase::Draining;
        let topics = shared.topics.borrow().clone();
        if let Some(topic) = rng.pick(&(0..topics.len()).collect::<Vec<_>>()).filter(|_| can_send)
            && let Some((topic, name)) = topics.get(topic)
        {
            let (routing_key, key, scheduled, marked) = (String::new(), None, false, false);
            let sent = SentMessage {
                topic: *topic,
                publisher: number,
                routing_key,
                key,
                scheduled,
                marked,
                at: now(),
            };
            if let Some(answer) = send(&shared, &publisher, &mut rng, name, sent).await {
                waiting.push(answer);
            }
        }
        let pause = if can_send { shared.workload.publish_pause } else { IDLE_INTERVAL };
        let pause = tokio::time::sleep(rng.ms(0, 2 * u64::try_from(pause.as_millis()).unwrap_or(0)));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                Some((uid, answer)) = waiting.next(), if !waiting.is_empty() => match answer {
                    Err(PublishError::Refused(refusal)) if mandatory && refusal.reason == Reason::Unroutable => {
                        shared.oracle.borrow_mut().record_outcome(uid, Outcome::Failed);
                    }
                    answer => report_outcome(&shared, uid, answer),
                },
                () = &mut pause => break,
            }
        }
    }
}

async fn send(
    shared: &Shared,
    publisher: &Publisher,
    rng: &mut Rng,
    topic: &str,
    sent: SentMessage,
) -> Option<Answer> {
    let routing_key = rng.pick(&ROUTING_KEYS).unwrap_or("a");
    let padding = usize::try_from(rng.below(shared.workload.payload_bytes_max)).unwrap_or(0);
    let key = rng.percent(50).then(|| rng.below(8));
    let scheduled = shared.workload.delays_and_priorities && rng.percent(10);
    let marked = rng.percent(50);
    let sent = SentMessage { routing_key: routing_key.to_owned(), key, scheduled, marked, ..sent };
    let uid = shared.oracle.borrow_mut().record_publish(sent);
    let message = Message::new(payload(uid, padding)).routing_key(routing_key);
    let message = if marked { message.header(MARKER_HEADER.0, MARKER_HEADER.1) } else { message };
    let message = key.into_iter().fold(message, |message, key| message.key(format!("k{key}")));
    let message = if scheduled { message.delay(rng.ms(1, 1_500)) } else { message };
    let message =
        if shared.workload.delays_and_priorities { with_priority_and_ttl(message, rng) } else { message };
    match publisher.send(topic, message).await {
        Ok(confirmation) => Some(Box::pin(confirmed(uid, confirmation))),
        Err(error) => {
            report_outcome(shared, uid, Err(error));
            None
        }
    }
}

/// Gives the message a random priority, and sometimes a TTL that never expires.
fn with_priority_and_ttl(message: Message, rng: &mut Rng) -> Message {
    let priority = u8::try_from(rng.below(10)).unwrap_or(0);
    let message = if rng.percent(30) { message.ttl(LONG_TTL) } else { message };
    message.priority(priority)
}

async fn confirmed(
    uid: MessageUid,
    confirmation: Confirmation,
) -> (MessageUid, Result<Receipt, PublishError>) {
    (uid, confirmation.await)
}

/// Reports the outcome of a publish to the oracle. An unexpected refusal is a violation.
pub(super) fn report_outcome(shared: &Shared, uid: MessageUid, answer: Result<Receipt, PublishError>) {
    // The permanent topics exist and messages are within all size limits, so only a full backlog can refuse a publish.
    let full = |reason| shared.workload.backlog_limits && reason == Reason::BacklogFull;
    if let Err(PublishError::Refused(refusal)) = &answer
        && !full(refusal.reason)
    {
        let detail = format!("message {} was refused: {refusal}", uid.0);
        shared.oracle.borrow_mut().report(Violation::new("refused", detail));
    }
    let outcome = match answer {
        Ok(receipt) => Outcome::Confirmed { offset: receipt.offset },
        Err(PublishError::Refused(_) | PublishError::NotSent { .. }) => Outcome::Failed,
        Err(
            PublishError::TimedOut { .. }
            | PublishError::OutcomeUnknown
            | PublishError::Duplicate
            | PublishError::Closed,
        ) => Outcome::Unknown,
    };
    crate::trace::number(uid.0);
    crate::trace::detail(format_args!("message {}: {answer:?}", uid.0));
    shared.oracle.borrow_mut().record_outcome(uid, outcome);
}
