//! The point-in-time views of topics, queues and consumers that queries return.

use crate::op::ConsumerMode;
use crate::vhost::{QueueActivity, QueueStats, UnroutedKey};
use quorate_topology::{Declaration, QueueConfig, TopicConfig};
use quorate_types::{ConsumerId, Millis, NodeId, QueueId, QueueName, Selector, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A binding from a topic to a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingView {
    /// The source topic.
    pub topic: TopicName,
    /// The queue that receives the messages.
    pub queue: QueueName,
    /// Selects the messages to route.
    pub selector: Selector,
}

/// A binding that forwards messages from one topic to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicBindingView {
    /// The source topic.
    pub from: TopicName,
    /// The destination topic.
    pub to: TopicName,
    /// Selects the messages to forward.
    pub selector: Selector,
}

/// A point-in-time view of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// The topic's ID.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// The topic's settings.
    pub config: TopicConfig,
    /// The oldest retained offset, or `next_offset` if no message is retained.
    pub first_offset: u64,
    /// Offset of the next message.
    pub next_offset: u64,
    /// Number of messages that the topic has ever received.
    pub published: u64,
    /// The offsets that were left out after the virtual host had gone back in time, in order.
    pub skipped_offsets: Vec<Range<u64>>,
    /// Number of messages in retained blocks.
    pub messages: u64,
    /// Number of messages that the readers of a stream hold. 0 for other topics.
    pub unacked: u64,
    /// Bytes in retained blocks.
    pub bytes: u64,
    /// Number of messages that matched no binding, were not forwarded, and were not retained for retention or as the
    /// newest of their key.
    pub unrouted: u64,
    /// The last few routing keys of those messages, newest first.
    pub unrouted_keys: Vec<UnroutedKey>,
    /// Number of failed messages that the topic retains although it has no binding.
    pub dead_letters: u64,
    /// Number of keys whose newest message is retained.
    pub keys: u64,
    /// Approximate bytes of the newest messages of all keys.
    pub newest_bytes: u64,
    /// Number of message IDs remembered for deduplication.
    pub message_ids: u64,
    /// Bindings to queues, ordered by queue ID and selector.
    pub bindings: Vec<BindingView>,
    /// Bindings to other topics, ordered by topic ID and filter.
    pub topic_bindings: Vec<TopicBindingView>,
}

/// Progress of a backfill: routing a topic's older messages to a queue whose binding starts in the past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackfillView {
    /// The topic's name.
    pub topic: TopicName,
    /// The next offset that the backfill will examine.
    pub offset: u64,
    /// The offset at which the backfill ends if no more messages are published.
    pub next_offset: u64,
    /// The queue has enough ready messages, so the backfill waits until consumers have taken some.
    pub is_paused: bool,
}

/// The full description of a queue at one point in time.
///
/// Its serialized form omits the lists, so that its size does not grow with the bindings or the events of the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueView {
    /// The name, the counters and the health of the queue.
    pub stats: QueueStats,
    /// The queue's ID.
    pub id: QueueId,
    /// The settings and the policies.
    pub declaration: Declaration,
    /// The behaviour that follows from the declaration.
    pub config: QueueConfig,
    /// The active consumer, if the queue's kind has one: the highest-ranked consumer, or the previously active
    /// one while that is attached and still holds messages.
    pub active: Option<ConsumerId>,
    /// Whether the only consumer keeps others out.
    pub has_exclusive_consumer: bool,
    /// Position of the oldest message that is not settled.
    pub oldest_unsettled: Option<u64>,
    /// Log time at which the oldest unsettled message was stored.
    pub oldest_stored: Option<Millis>,
    /// Whether a bound topic retains settled messages, which a seek can deliver again.
    pub can_replay: bool,
    /// Position of the next message that is routed to the queue.
    pub next_position: u64,
    /// Number of the next dead letter.
    pub next_dead_letter: u64,
    /// The events of the last minute.
    #[serde(skip)]
    pub activity: QueueActivity,
    /// The queue's bindings, ordered by topic ID and selector.
    #[serde(skip)]
    pub bindings: Vec<BindingView>,
    /// Backfills that have not reached the end of their topic.
    #[serde(skip)]
    pub backfills: Vec<BackfillView>,
}

/// A point-in-time view of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerView {
    /// The consumer's ID.
    pub consumer: ConsumerId,
    /// The node to which the consumer is attached.
    pub node: NodeId,
    /// The consumer's queue.
    pub queue: QueueId,
    /// The queue's name.
    pub queue_name: QueueName,
    /// The most messages that the consumer may hold at once.
    pub credit: u32,
    /// Number of messages that the consumer holds.
    pub outstanding: u64,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Whether the consumer is exclusive or passive.
    pub mode: ConsumerMode,
}
