//! The history of a run: the publishes of the clients, their outcomes, and the deliveries.
//!
//! The history identifies topics and queues by its own numbers, so a name that is deleted and created again
//! counts as a different object. Each payload contains the [`MessageUid`] of its message.

use super::leases::Lease;
use quorate_types::{Filter, QueueId, RoutingKey, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Identifies a message within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageUid(pub(crate) u64);

/// A message as its publisher sent it.
#[derive(Clone, Debug)]
pub(crate) struct SentMessage {
    pub(crate) topic: u64,
    pub(crate) publisher: u64,
    pub(crate) routing_key: String,
    pub(crate) key: Option<u64>,
    /// The message has a delivery delay.
    pub(crate) scheduled: bool,
    /// The message has the marker header, which a header binding selects.
    pub(crate) marked: bool,
    pub(crate) at: Duration,
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Confirmed at this offset.
    Confirmed { offset: u64 },
    /// Confirmed over AMQP, which reports no offset.
    ConfirmedWithoutOffset,
    /// The message is not stored and never will be.
    Failed,
    /// The message may or may not be stored.
    Unknown,
}

/// A published message and what has been observed about it.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) sent: SentMessage,
    /// Counts the messages of one publisher, starting at 1.
    pub(crate) number: u64,
    pub(crate) outcome: Option<Outcome>,
    /// The offset reported by a receipt, a reader or a consumer.
    pub(crate) offset: Option<u64>,
}

impl Message {
    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Confirmed { .. } | Outcome::ConfirmedWithoutOffset))
    }
}

/// How a delivery was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ack,
    Nack,
    Reject,
    Extend,
}

/// A delivery as a consumer received it.
#[derive(Clone, Debug)]
pub(crate) struct ObservedDelivery {
    pub(crate) queue: u64,
    /// The ID that the cluster assigned to the consumer, prefixed with the Raft group.
    pub(crate) consumer: String,
    pub(crate) position: u64,
    pub(crate) attempt: u32,
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) payload: Vec<u8>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
}

/// The settings of a queue, and its observed deliveries and settlements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// Topic number and filter of each binding.
    pub(crate) bindings: Vec<(u64, String)>,
    /// The topic to which the consumers publish one result in the same commit as each ack. It gets no other messages.
    pub(crate) results: Option<u64>,
    /// The queue must receive all matching messages sent after this time.
    pub(crate) bound_at: Option<Duration>,
    /// Time after which an unsettled lease expires.
    pub(crate) consumer_timeout: Duration,
    /// Number of consumers that have attached or tried to. Automatic reconnects do not count.
    pub(crate) consumers: u64,
    /// A client has requested deletion of the queue.
    pub(crate) deleted: bool,
    /// A client has requested a purge, so earlier messages may be counted as purged instead of being delivered.
    pub(crate) purged: bool,
    /// Messages sent up to this time may have been purged. It is the time of the last purge's response, or
    /// `Duration::MAX` if a purge got no response.
    pub(crate) purged_until: Duration,
    /// Position → topic and offset, for each delivered message.
    pub(crate) delivered: BTreeMap<u64, (u64, u64)>,
    /// Position and attempt → consumer.
    pub(crate) leases: BTreeMap<(u64, u32), String>,
    /// Position → the attempt in which the message was acked or rejected.
    pub(crate) final_attempts: BTreeMap<u64, u32>,
    /// Positions that were rejected.
    pub(crate) rejected: BTreeSet<u64>,
    /// The queue limits attempts. An attempt can count without reaching a consumer, so a message can be
    /// dead-lettered without ever being delivered.
    pub(crate) limits_attempts: bool,
    /// The queue has a dead-letter topic.
    pub(crate) has_dead_letter_topic: bool,
    /// First deliveries happen in position order.
    pub(crate) in_order: bool,
    /// The queue is key-ordered.
    pub(crate) key_ordered: bool,
    /// Key → highest delivered position, ignoring scheduled messages.
    pub(crate) last_position_by_key: BTreeMap<u64, u64>,
    /// Only a requeue can exceed the backlog limit. False if a backfill can exceed it.
    pub(crate) has_strict_limit: bool,
    /// The queue evicts its oldest messages when it is full.
    pub(crate) evicts: bool,
    /// In addition to its filters, the queue selects every marked message of its topics.
    pub(crate) selects_marked: bool,
}

/// The requests and observations of all clients in a run.
#[derive(Default)]
pub(crate) struct History {
    /// The offset at which the replicas first stored each AMQP message.
    pub(super) stored_offsets: BTreeMap<MessageUid, u64>,
    pub(crate) messages: BTreeMap<MessageUid, Message>,
    /// Names of topics by number.
    pub(crate) topics: BTreeMap<u64, String>,
    /// The dead-letter topic. Clients do not publish to it.
    pub(crate) dead_letter_topic: Option<u64>,
    /// Names of the queues that use the dead-letter topic. A name is added before the queue is created,
    /// because evicted messages can be delivered before the creation is confirmed.
    pub(crate) dead_letter_sources: BTreeSet<String>,
    /// Destination topic → its source topic and the routing keys forwarded to it. Clients do not publish to destinations.
    pub(crate) forwarding: BTreeMap<u64, (String, &'static [&'static str])>,
    /// Messages (queue, topic, offset) that a replica evicted from a full queue.
    pub(super) evicted: BTreeSet<(QueueId, TopicId, u64)>,
    /// Destination topic and forwarded message → its offset in that topic.
    pub(super) forwarded: BTreeMap<(u64, MessageUid), u64>,
    pub(crate) queues: BTreeMap<u64, Queue>,
    /// Topic and offset → message.
    pub(crate) stored: BTreeMap<(u64, u64), MessageUid>,
    /// Consumer → its leases by grant number, which counts the messages granted to that consumer.
    pub(super) grants: BTreeMap<String, BTreeMap<u64, Lease>>,
    /// Consumer → grant number of the last message that it received.
    pub(super) last_grant_received: BTreeMap<String, Option<u64>>,
    sent_by_publisher: BTreeMap<u64, u64>,
    last_uid: u64,
}

/// A payload starts with the message ID and a checksum, 8 bytes each.
const HEADER_BYTES: usize = 16;

impl History {
    /// Whether the message should be forwarded to topic `to`.
    pub(super) fn is_forwarded_to(&self, sent: &SentMessage, to: u64) -> bool {
        self.forwarding.get(&to).is_some_and(|(from, routing_keys)| {
            self.topics.get(&sent.topic) == Some(from) && routing_keys.contains(&sent.routing_key.as_str())
        })
    }

    pub(super) fn add_message(&mut self, sent: SentMessage) -> MessageUid {
        self.last_uid += 1;
        let uid = MessageUid(self.last_uid);
        let number = self.sent_by_publisher.entry(sent.publisher).or_default();
        *number += 1;
        self.messages.insert(uid, Message { sent, number: *number, outcome: None, offset: None });
        uid
    }

    pub(super) fn set_outcome(&mut self, uid: MessageUid, outcome: Outcome) {
        if let Some(message) = self.messages.get_mut(&uid) {
            message.outcome = Some(outcome);
        }
    }

    /// Marks the outcome of a publish as unknown, unless it already has one. Called when the client stops waiting.
    pub(crate) fn mark_unknown(&mut self, uid: MessageUid) {
        if let Some(message) = self.messages.get_mut(&uid) {
            message.outcome.get_or_insert(Outcome::Unknown);
        }
    }

    /// Marks the outcome of all pending publishes of these crashed publishers as unknown.
    pub(crate) fn abandon(&mut self, publishers: &[u64]) {
        let is_pending = |m: &&mut Message| m.outcome.is_none() && publishers.contains(&m.sent.publisher);
        self.messages.values_mut().filter(is_pending).for_each(|m| m.outcome = Some(Outcome::Unknown));
    }

    /// Registers a topic and returns its number.
    pub(crate) fn add_topic(&mut self, name: &str) -> u64 {
        let number = self.topics.len() as u64;
        self.topics.insert(number, name.to_owned());
        number
    }

    /// The number of a topic that is never deleted, and that several clients declare.
    pub(crate) fn find_or_add_topic(&mut self, name: &str) -> u64 {
        let known = self.topics.iter().find(|(_, known)| *known == name).map(|(number, _)| *number);

        known.unwrap_or_else(|| self.add_topic(name))
    }

    /// Registers a queue and returns its number.
    pub(crate) fn add_queue(&mut self, name: &str, bindings: Vec<(u64, String)>) -> u64 {
        let number = self.queues.len() as u64;
        let queue = Queue { name: name.to_owned(), bindings, ..Queue::default() };
        self.queues.insert(number, queue);
        number
    }

    pub(crate) fn confirmed_count(&self) -> usize {
        self.messages.values().filter(|message| message.is_confirmed()).count()
    }

    /// Highest confirmed offset of each key of a topic.
    pub(crate) fn newest_confirmed_by_key(&self, topic: u64) -> BTreeMap<u64, u64> {
        let mut newest = BTreeMap::new();
        for message in self.messages.values().filter(|m| m.sent.topic == topic) {
            if let (Some(Outcome::Confirmed { offset }), Some(key)) = (message.outcome, message.sent.key) {
                let before = newest.entry(key).or_insert(offset);
                *before = offset.max(*before);
            }
        }
        newest
    }

    /// Highest confirmed offset of a topic.
    pub(crate) fn newest_confirmed(&self, topic: u64) -> Option<u64> {
        let confirmed = self.messages.values().filter(|m| m.sent.topic == topic);
        confirmed
            .filter_map(|m| match m.outcome {
                Some(Outcome::Confirmed { offset }) => Some(offset),
                _ => None,
            })
            .max()
    }
}

impl Queue {
    /// Whether the queue's bindings select a message with this topic, routing key and marker.
    pub(crate) fn selects_message(&self, topic: u64, routing_key: &str, marked: bool) -> bool {
        let Ok(routing_key) = RoutingKey::parse(routing_key) else { return false };
        let matches =
            |filter: &str| Filter::parse(filter).is_ok_and(|filter| filter.matches(routing_key.as_str()));
        let selects = |filter: &str| matches(filter) || (self.selects_marked && marked);
        self.bindings.iter().any(|(bound, filter)| *bound == topic && selects(filter))
    }
}

/// Builds the payload of a message: its ID, a checksum and `padding` more bytes.
pub(crate) fn payload(uid: MessageUid, padding: usize) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    let filler = (uid.0..).map(|at| u8::try_from(at % 251).unwrap_or(0));
    bytes.extend(filler.take(padding));
    if let Some(field) = bytes.get_mut(..8) {
        field.copy_from_slice(&uid.0.to_le_bytes());
    }
    let sum = checksum(&bytes);
    if let Some(field) = bytes.get_mut(8..HEADER_BYTES) {
        field.copy_from_slice(&sum.to_le_bytes());
    }
    bytes
}

/// Reads the message ID from a payload. Returns `None` if the payload is too short or its checksum is wrong.
pub(crate) fn uid_of(bytes: &[u8]) -> Option<MessageUid> {
    let uid = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    let sum = u64::from_le_bytes(bytes.get(8..HEADER_BYTES)?.try_into().ok()?);
    (sum == checksum(bytes)).then_some(MessageUid(uid))
}

fn checksum(bytes: &[u8]) -> u64 {
    let padding = bytes.get(HEADER_BYTES..).unwrap_or_default();
    xxh3_64(padding) ^ xxh3_64(bytes.get(..8).unwrap_or_default())
}
