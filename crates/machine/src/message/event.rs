//! Reports of what has happened to messages. The state forgets a message when it ends, so `apply` returns these for the journal.

use crate::message::block_slice::BlockSlice;
use crate::message::cause::Cause;
use quorate_types::{ClientLabel, ConsumerId, Millis, QueueId, QueueName, TopicId, TopicName};
use serde::{Deserialize, Serialize};

/// The events of one applied log entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryEvents<'a> {
    /// See [`crate::VhostState::timeline`].
    pub timeline: u64,
    /// The index of the entry.
    pub index: u64,
    /// The log time after the entry.
    pub at: Millis,
    /// The events, in order.
    pub events: &'a [MessageEvent],
    /// The entry block, which has the IDs of the published messages.
    pub block: &'a [u8],
}

/// The same thing has happened to consecutive messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageEvent {
    /// The first message.
    pub first: MessageRef,
    /// Number of messages.
    pub count: u64,
    /// The topic or queue in which it happened.
    pub place: Place,
    /// The event.
    pub kind: EventKind,
    /// Set if the messages have entered a topic: for [`EventKind::Forwarded`], and for [`EventKind::Published`] without a duplicate.
    pub arrival: Option<Box<TopicArrival>>,
}

/// The details of messages that have entered a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicArrival {
    /// Their offsets in that topic, and their place in the log. No queue or topic may need them, so the log can drop them soon.
    pub slice: BlockSlice,
    /// The client that has published them. Empty unless the event is [`EventKind::Published`].
    pub publisher: ClientLabel,
    /// Whether the topic was reached through a binding or as an alternate topic. If not, the event begins the routing of the
    /// messages, and all other events of that routing follow it before the next one begins.
    pub continues_routing: bool,
}

/// Identifies a message within a virtual host. A message gets another one in each topic that it enters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessageRef {
    /// The topic.
    pub topic: TopicId,
    /// The offset in that topic.
    pub offset: u64,
}

/// A topic or a queue. It comes with its name, because the same log entry can delete it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A topic.
    Topic(TopicId, TopicName),
    /// A queue.
    Queue(QueueId, QueueName),
}

/// A step in the life of a message. Each `Enqueued` is followed by exactly one `Removed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A client has published the messages.
    Published {
        /// Their byte position in the entry block.
        fragment: u32,
        /// The topic knew the ID, and has dropped the message. The event refers to the original.
        is_duplicate: bool,
    },
    /// Another topic has received the messages, by a binding or a move. They begin at this reference there.
    Forwarded(MessageRef),
    /// The messages had this routing key, and have ended with [`Cause::Unrouted`].
    Unrouted(String),
    /// A queue or a topic has not taken the messages.
    Declined(Cause),
    /// A queue has taken the messages.
    Enqueued,
    /// A delivery has ended without an ack, and the messages wait again.
    Requeued(Attempt),
    /// The messages have become dead letters, instead of ending with this cause.
    Died(Cause, Attempt),
    /// A user has returned the dead letters to this queue.
    Redriven,
    /// A queue or a topic has given up its copies.
    Removed(Cause, Attempt),
}

/// The last delivery of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Counts from 1. 0 if there was no delivery.
    pub number: u32,
    /// The consumer, if it still held the message.
    pub consumer: Option<ConsumerId>,
    /// Whether the message ended when it was sent, because the consumer sends no acks.
    pub is_auto_acked: bool,
}

impl Place {
    /// The name of the topic or queue.
    pub fn name(&self) -> &str {
        match self {
            Self::Topic(_, name) => name.as_str(),
            Self::Queue(_, name) => name.as_str(),
        }
    }
}

impl MessageRef {
    /// The message that comes `count` offsets later.
    #[must_use]
    pub fn after(self, count: u64) -> Self {
        Self { offset: self.offset.saturating_add(count), ..self }
    }
}

impl EventKind {
    /// The delivery that led to the event.
    pub fn attempt(&self) -> Attempt {
        match self {
            Self::Requeued(attempt) | Self::Died(_, attempt) | Self::Removed(_, attempt) => *attempt,
            _ => Attempt::default(),
        }
    }
}

impl MessageEvent {
    /// Whether one event can stand for both. Arrivals in a topic never qualify, because their kinds differ.
    pub(crate) fn is_continued_by(&self, next: &Self) -> bool {
        self.first.after(self.count) == next.first && self.kind == next.kind && self.place == next.place
    }
}
