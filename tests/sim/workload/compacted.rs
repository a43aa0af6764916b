//! Clients of a topic that is compacted by key.
//!
//! One client keeps overwriting a small set of keys. Another reads the topic from the start, through a random node, and
//! must find at least the last confirmed value of each key.

use super::admin::retry_until_ok;
use super::publisher::{TIMEOUT, report_outcome};
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Violation, payload, uid_of};
use crate::plan::NODES;
use quorate_client::{Client, Message, PublisherOptions, ReadFrom, ReadOptions, Settings};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const TOPIC: &str = "k0";
const KEYS: u64 = 12;
/// Maximum number of values in one publish.
const BATCH_MAX: u64 = 8;
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

/// The oracle's number for the compacted topic, once it exists.
pub(super) type CompactedTopic = Option<u64>;

pub(super) async fn write(shared: Rc<Shared>, host: u64) {
    let mut rng = shared.rng("registry");
    let Some(client) = shared.client(&mut rng, None) else { return };
    let topic = set_up(&shared, &client).await;
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    let publisher = client.publisher(PublisherOptions { timeout: TIMEOUT, ..PublisherOptions::default() });
    loop {
        if shared.phase.get() >= Phase::Draining {
            shared.pause(IDLE_INTERVAL).await;
            continue;
        }
        let mut sent: Vec<(MessageUid, Message)> = Vec::new();
        for _ in 0..rng.between(1, BATCH_MAX) {
            // Two keys are written often and the others rarely, so some blocks are retained for a single value.
            let key = if rng.percent(70) { rng.below(2) } else { rng.below(KEYS) };
            let padding = usize::try_from(rng.below(shared.workload.payload_bytes_max)).unwrap_or(0);
            let uid = shared.oracle.borrow_mut().record_publish(SentMessage {
                topic,
                publisher: number,
                routing_key: String::new(),
                key: Some(key),
                scheduled: false,
                marked: false,
                at: now(),
            });
            sent.push((uid, Message::new(payload(uid, padding)).key(key.to_le_bytes().to_vec())));
        }
        let messages = sent.iter().map(|(_, message)| message.clone());
        let outcome = publisher.publish_batch(TOPIC, messages).await;
        let receipts = outcome.as_ref().ok().into_iter().flatten();
        let mut offsets = receipts.flat_map(|r| r.offset..r.offset + u64::from(r.count));
        for (uid, _) in &sent {
            match (offsets.next(), &outcome) {
                (Some(offset), _) => {
                    shared.oracle.borrow_mut().record_outcome(*uid, Outcome::Confirmed { offset });
                }
                (None, Err(error)) => report_outcome(&shared, *uid, Err(error.clone())),
                (None, Ok(_)) => shared.oracle.borrow_mut().record_outcome(*uid, Outcome::Unknown),
            }
        }
        let pause = rng.ms(0, 2 * u64::try_from(shared.workload.publish_pause.as_millis()).unwrap_or(0));
        tokio::time::sleep(pause).await;
    }
}

/// Creates the topic unless an earlier start of this host has done so. Returns the topic's number.
async fn set_up(shared: &Shared, client: &Client) -> u64 {
    if let Some(topic) = shared.compacted_topic.get() {
        return topic;
    }
    let config = Settings::new().compact(true);
    retry_until_ok(async || client.create_topic(TOPIC, config.clone()).await).await;
    let topic = shared.oracle.borrow_mut().history.add_topic(TOPIC);
    shared.compacted_topic.set(Some(topic));
    topic
}

pub(super) async fn read(shared: Rc<Shared>) {
    let mut rng = shared.rng("registry reader");
    loop {
        let pause = rng.ms(100, 600);
        shared.pause(pause).await;
        let Some(topic) = shared.compacted_topic.get() else { continue };
        let node = rng.between(1, NODES);
        let Some(client) = shared.client(&mut rng, Some(node)) else { continue };
        check_full_read(&shared, &client, topic).await;
    }
}

/// Checks that a linearizable read from the start finds, for each key, a value at least as new as the last one
/// confirmed before the read.
async fn check_full_read(shared: &Shared, client: &Client, topic: u64) {
    let confirmed = shared.oracle.borrow().history.newest_confirmed_by_key(topic);
    let options = ReadOptions { from: ReadFrom::Oldest, limit: None, linearizable: true, key: None };
    let mut reader = client.read(TOPIC, options);
    let mut found: BTreeMap<u64, u64> = BTreeMap::new();
    let mut last = None;
    while let Some(message) = reader.next().await {
        let Ok(stored) = message else { return };
        shared.oracle.borrow_mut().record_read(topic, stored.offset, &stored.message.payload);
        let key = uid_of(&stored.message.payload).and_then(|uid| {
            shared.oracle.borrow().history.messages.get(&uid).and_then(|message| message.sent.key)
        });
        if last.is_some_and(|last| stored.offset <= last) {
            let detail = format!("offset {} of {TOPIC} was read after {last:?}", stored.offset);
            shared.oracle.borrow_mut().report(Violation::new("compaction", detail));
        }
        last = Some(stored.offset);
        found.extend(key.map(|key| (key, stored.offset)));
    }
    for (key, offset) in confirmed {
        if found.get(&key).is_none_or(|found| *found < offset) {
            let detail = format!(
                "a full read of {TOPIC} found key {key} at {:?}, but a value at offset {offset} was already confirmed",
                found.get(&key)
            );
            shared.oracle.borrow_mut().report(Violation::new("compaction", detail));
        }
    }
}
