//! The public [`Message`] and [`Receipt`] types, and their conversion to and from protobuf.

use crate::options::millis;
use bytes::Bytes;
use quorate_types::{GroupId, LogId, Millis, TraceParent};
use quorate_wire::v1;
use serde::Serialize;
use std::time::Duration;

/// A message to publish, or one that was consumed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Routing key: words separated by dots, at most 255 bytes.
    pub routing_key: String,
    /// Key for per-key ordering and compaction.
    pub key: Bytes,
    /// Headers, in order. A name may occur more than once.
    pub headers: Vec<(String, Bytes)>,
    /// The content.
    pub payload: Bytes,
    /// Optional ID. A topic with a message ID window uses it to detect duplicates.
    pub message_id: String,
    /// Time to live, counted from when the message is due. Zero: only the queue's TTL applies.
    pub ttl: Duration,
    /// Earliest delivery time. 0: not scheduled.
    pub deliver_at: Millis,
    /// Delay between storing and delivering the message. If `deliver_at` is set too, the later time applies.
    pub delay: Duration,
    /// Priority from 0 to 255. Queues with priorities deliver higher ones first.
    pub priority: u8,
    /// The encoded properties of a message that an AMQP client published. Empty for other messages.
    ///
    /// A consumed message has its AMQP headers in `headers` too. If you publish it again, AMQP consumers receive these
    /// bytes unchanged. Clear them if AMQP consumers must see your changes to `headers`.
    pub amqp_properties: Bytes,
}

impl Message {
    /// Creates a message that has only a payload.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { payload: payload.into(), ..Self::default() }
    }

    /// Sets the routing key.
    #[must_use]
    pub fn routing_key(self, routing_key: impl Into<String>) -> Self {
        Self { routing_key: routing_key.into(), ..self }
    }

    /// Sets the key for per-key ordering and compaction.
    #[must_use]
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), ..self }
    }

    /// Appends a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the `traceparent` header, replacing an existing one. Nodes that export traces add their spans to this
    /// trace.
    #[must_use]
    pub fn trace(mut self, parent: TraceParent) -> Self {
        self.headers.retain(|(name, _)| name != TraceParent::HEADER);
        self.header(TraceParent::HEADER, parent.to_string())
    }

    /// The trace and span that published the message. Use it as the parent of the consumer's spans.
    #[must_use]
    pub fn trace_parent(&self) -> Option<TraceParent> {
        let (_, value) = self.headers.iter().find(|(name, _)| name == TraceParent::HEADER)?;
        TraceParent::parse(value).ok()
    }

    /// Sets the ID for duplicate detection. A message with an ID is stored and confirmed individually.
    #[must_use]
    pub fn message_id(self, id: impl Into<String>) -> Self {
        Self { message_id: id.into(), ..self }
    }

    /// Sets the time to live: the message expires if it waits this long in a queue.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Schedules the message for delivery at `time`.
    #[must_use]
    pub fn deliver_at(self, time: Millis) -> Self {
        Self { deliver_at: time, ..self }
    }

    /// Schedules the message for delivery `delay` after it is stored.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Prepares a message that was stored at `stored_at` to be published again. The copy becomes due and expires at the same
    /// times as the original, instead of starting its delay and its time to live again.
    #[must_use]
    pub fn copy_of_stored(self, stored_at: Millis) -> Self {
        if self.delay.is_zero() && (self.ttl.is_zero() || self.deliver_at > Millis::default()) {
            return self;
        }
        Self { deliver_at: stored_at.after(self.delay).max(self.deliver_at), delay: Duration::ZERO, ..self }
    }

    /// Removes a time to live that has ended from a message that is still in a queue. Such a message is a dead letter
    /// or was redriven, so it no longer expires, and neither must its copy.
    #[must_use]
    pub fn without_ended_ttl(self, stored_at: Millis, now: Millis) -> Self {
        let due = self.clone().copy_of_stored(stored_at).deliver_at;
        if due.after(self.ttl) <= now { self.ttl(Duration::ZERO) } else { self }
    }

    /// Sets the priority, from 0 to 255.
    #[must_use]
    pub fn priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        <v1::Message as prost::Message>::decode(bytes).map(Self::from)
    }
}

/// Pairs messages with consecutive numbers from `first`. Saturates, so that a bad `first` from a node cannot cause a
/// panic.
pub(crate) fn numbered(first: u64, messages: Vec<Bytes>) -> impl Iterator<Item = (u64, Bytes)> {
    (0..).zip(messages).map(move |(index, message)| (first.saturating_add(index), message))
}

impl From<Message> for v1::Message {
    fn from(message: Message) -> Self {
        Self {
            routing_key: message.routing_key,
            key: message.key,
            headers: message.headers.into_iter().map(|(name, value)| v1::Header { name, value }).collect(),
            payload: message.payload,
            message_id: message.message_id,
            ttl_ms: millis(message.ttl),
            deliver_at_ms: message.deliver_at.get(),
            delay_ms: millis(message.delay),
            priority: message.priority.into(),
            amqp_properties: message.amqp_properties,
            mqtt: Bytes::new(),
        }
    }
}

impl From<v1::Message> for Message {
    fn from(message: v1::Message) -> Self {
        Self {
            routing_key: message.routing_key,
            key: message.key,
            headers: message.headers.into_iter().map(|header| (header.name, header.value)).collect(),
            payload: message.payload,
            message_id: message.message_id,
            ttl: Duration::from_millis(message.ttl_ms),
            deliver_at: Millis::new(message.deliver_at_ms),
            delay: Duration::from_millis(message.delay_ms),
            priority: u8::try_from(message.priority).unwrap_or(u8::MAX),
            amqp_properties: message.amqp_properties,
        }
    }
}

/// Confirms that messages are synced to disk on a majority of nodes and routed to every matching queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Receipt {
    /// Offset of the (first) message in its topic.
    #[serde(rename = "first_offset")]
    pub offset: u64,
    /// Number of messages that this receipt confirms. Their offsets are consecutive.
    pub count: u32,
    /// Number of queues that received at least one of the messages that were stored together with these. A
    /// queue that filters by headers or is backfilling receives them later, and is not counted.
    pub routed: u32,
    /// The Raft group that stores the messages.
    pub group: GroupId,
    /// The log entry that contains the messages.
    #[serde(flatten)]
    pub log_id: LogId,
    /// The topic recognized the message ID and did not store the message again. The other fields describe the original
    /// publish.
    pub duplicate: bool,
    /// Number of messages that were discarded because no binding matched them and the topic has no retention.
    pub discarded: u32,
}

impl Receipt {
    /// Narrows a receipt for consecutive messages of one topic to `count` of them, starting at index `start`.
    pub(crate) fn part(receipt: &v1::Receipt, start: u64, count: u32) -> Self {
        let end = start.saturating_add(u64::from(count));
        let overlap = |range: &v1::MessageRange| {
            let (first, last) = (u64::from(range.first), u64::from(range.first) + u64::from(range.count));
            u32::try_from(end.min(last).saturating_sub(start.max(first))).unwrap_or(u32::MAX)
        };
        Self {
            discarded: receipt.discarded.iter().map(overlap).sum(),
            offset: receipt.first_offset.saturating_add(start),
            count,
            routed: receipt.routed,
            group: GroupId::new(receipt.group),
            log_id: LogId { term: receipt.term, index: receipt.index },
            duplicate: receipt.duplicate,
        }
    }
}

impl From<v1::Receipt> for Receipt {
    fn from(receipt: v1::Receipt) -> Self {
        Self::part(&receipt, 0, receipt.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn copy_keeps_the_times_of_its_original_and_never_expires_on_arrival() {
        let seconds = Duration::from_secs;
        let stored_at = Millis::new(1_000);
        let copy_at = |now| {
            let message = Message::new("x").delay(seconds(3)).ttl(seconds(5));
            let copy = message.copy_of_stored(stored_at).without_ended_ttl(stored_at, Millis::new(now));
            (copy.deliver_at.get(), copy.delay, copy.ttl)
        };

        assert_eq!(copy_at(8_999), (4_000, Duration::ZERO, seconds(5)));
        assert_eq!(copy_at(9_000), (4_000, Duration::ZERO, Duration::ZERO));
    }

    #[test]
    fn message_round_trips_through_protobuf() {
        let message =
            Message::new("p").routing_key("a.b").key("k").header("h", "1").header("h", "2").message_id("i");
        let message = message.ttl(Duration::from_secs(9)).deliver_at(Millis::new(5)).priority(7);
        let message = message.delay(Duration::from_millis(3));
        let message = Message { amqp_properties: Bytes::from_static(b"\x10\x00\x02"), ..message };
        let encoded = v1::Message::from(message.clone()).encode_to_vec();
        assert_eq!(Message::decode(encoded.into()), Ok(message));
        assert!(Message::decode(Bytes::from_static(&[0x0a, 9])).is_err());
    }
}
