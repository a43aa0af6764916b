//! Request/reply clients. Each requester sends one request at a time and waits for its reply.
//!
//! Requests are ordinary messages. The consumer that receives one replies to it.

use super::admin::{DEFAULT_LEASE, retry_until_ok, topic_config};
use super::publisher::report_outcome;
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Violation, payload};
use crate::rng::Rng;
use crate::trace;
use quorate_client::{Client, Delivery, Message, RequestError, Settings};
use std::rc::Rc;
use std::time::Duration;

/// Name of both the topic and the queue for requests.
const NAME: &str = "asks";
/// Percentage of the runs that have requesters.
const RUNS_PERCENT: u64 = 35;
/// Requesters per host. Each has its own reply queue, so some of these share a node.
const REQUESTERS: u64 = 2;
/// Timeouts for a reply. The shortest one makes some replies arrive too late.
const REPLY_TIMEOUTS: [Duration; 3] =
    [Duration::from_millis(60), Duration::from_secs(1), Duration::from_secs(3)];
/// How often to check whether the queue exists.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    // A separate random stream, so that this choice does not affect runs without requesters.
    if !Rng::new(shared.seed, "requesters").percent(RUNS_PERCENT) {
        return;
    }
    for _ in 0..REQUESTERS {
        let mut rng = shared.rng("requester");
        let Some(client) = shared.client(&mut rng, None) else { return };
        tokio::task::spawn_local(send_requests(Rc::clone(&shared), client, host, rng));
    }
    if host == 0 {
        set_up(&shared).await;
    }
}

/// Creates the topic and the queue. Safe to repeat after a crash of this host.
async fn set_up(shared: &Shared) {
    let Some(client) = shared.client(&mut shared.rng("requests"), None) else { return };
    retry_until_ok(async || client.create_topic(NAME, topic_config()).await).await;
    let settings = Settings::new();
    retry_until_ok(async || client.create_queue(NAME, settings.clone(), &[(NAME, "#")]).await).await;
    if topic(shared).is_some() {
        return;
    }
    let mut oracle = shared.oracle.borrow_mut();
    let topic = oracle.history.add_topic(NAME);
    let number = oracle.history.add_queue(NAME, vec![(topic, "#".to_owned())]);
    if let Some(queue) = oracle.history.queues.get_mut(&number) {
        (queue.bound_at, queue.consumer_timeout) = (Some(now()), DEFAULT_LEASE);
    }
    shared.queues.borrow_mut().push((number, NAME.to_owned()));
}

/// The oracle's number for the request topic, once its queue exists.
fn topic(shared: &Shared) -> Option<u64> {
    let oracle = shared.oracle.borrow();
    oracle.history.topics.iter().find(|(_, name)| *name == NAME).map(|(topic, _)| *topic)
}

async fn send_requests(shared: Rc<Shared>, client: Client, host: u64, mut rng: Rng) {
    let publisher = rng.next();
    shared.publishers.borrow_mut().push((host, publisher));
    let topic = loop {
        match topic(&shared) {
            Some(topic) => break topic,
            None => shared.pause(POLL_INTERVAL).await,
        }
    };
    while shared.phase.get() < Phase::Draining {
        let routing_key = String::from("a");
        let sent = SentMessage {
            topic,
            publisher,
            routing_key,
            key: None,
            scheduled: false,
            marked: false,
            at: now(),
        };
        let uid = shared.oracle.borrow_mut().record_publish(sent);
        let message = Message::new(payload(uid, 0)).routing_key("a");
        let reply_timeout = rng.pick(&REPLY_TIMEOUTS).unwrap_or(POLL_INTERVAL);
        let answer = client.request(NAME, message, reply_timeout).await;
        trace::detail(format_args!("request {}: {answer:?}", uid.0));
        report_reply(&shared, uid, answer);
        let pause = rng.ms(10, 200);
        shared.pause(pause).await;
    }
}

/// Reports the outcome of a request to the oracle. A request that got a reply is stored at the offset that the replying
/// consumer saw.
fn report_reply(shared: &Shared, uid: MessageUid, answer: Result<Message, RequestError>) {
    let outcome = match answer {
        Ok(reply) => {
            quorate_types::simulation::reached("request answered");
            let mut oracle = shared.oracle.borrow_mut();
            let checked = oracle.replies.check_received(uid, &reply.payload);
            oracle.check(checked);
            let seen = oracle.history.messages.get(&uid).and_then(|message| message.offset);
            seen.map_or(Outcome::Unknown, |offset| Outcome::Confirmed { offset })
        }
        Err(RequestError::TimedOut { stored: true, .. }) => Outcome::Unknown,
        Err(RequestError::TimedOut { stored: false, .. }) => Outcome::Failed,
        Err(RequestError::Publish(error)) => return report_outcome(shared, uid, Err(error)),
    };
    shared.oracle.borrow_mut().record_outcome(uid, outcome);
}

/// If the delivery is a request, returns a future that sends a reply with a unique payload.
pub(super) fn reply(
    shared: &Shared,
    client: &Client,
    delivery: &Delivery,
) -> Option<impl Future<Output = ()> + use<>> {
    delivery.message.headers.iter().find(|(name, _)| name == "reply-to")?;
    let mut oracle = shared.oracle.borrow_mut();
    let Some(reply) = oracle.replies.create_reply(&delivery.message.payload) else {
        let detail = format!("the request at offset {} has an invalid payload", delivery.offset);
        oracle.report(Violation::new("replies", detail));
        return None;
    };
    let (client, request) = (client.clone(), delivery.message.clone());
    // Ignore the result: the requester may have timed out, and any node may be down.
    Some(async move { drop(client.reply(&request, Message::new(reply)).await) })
}
