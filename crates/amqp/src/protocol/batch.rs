//! Collects published messages, and encodes them for one operation.
//!
//! A *publish* is consecutive messages of one channel for one exchange.
//! Its payloads form one fragment (see [`quorate_machine::block`]).

use super::message::Message;
use bytes::Bytes;
use quorate_machine::{NewMessage, PublishBatch, Publishes};
use quorate_types::TopicName;

/// Messages that are not yet submitted, in order.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    messages: PublishBatch,
    publishes: Vec<Publish>,
    /// The most steps that routing the messages can take.
    steps: u64,
}

/// The facts about a publish that a channel needs to confirm or return its messages.
#[derive(Debug)]
pub struct Publish {
    /// The channel on which the messages arrived.
    pub channel: u16,
    /// The topic of the exchange.
    pub topic: TopicName,
    pub(crate) mandatory: bool,
    /// Number of messages.
    pub count: u32,
    /// The position of the publish's fragment among the payloads of the operation.
    pub(crate) fragment_start: u32,
}

/// A batch in the form that an operation needs.
pub(super) struct EncodedBatch {
    pub(super) publishes: Publishes,
    pub(super) fragments: Bytes,
    pub(super) submitted: SubmittedBatch,
}

/// A batch whose answer is awaited.
#[derive(Debug)]
pub struct SubmittedBatch {
    /// The publishes, in the order of their outcomes.
    pub publishes: Vec<Publish>,
    /// The payloads. Empty unless a message is mandatory, and may have to be returned.
    pub(crate) fragments: Bytes,
    /// Whether the operation also acks messages.
    pub(super) carries_acks: bool,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Total size of the stored forms.
    pub(crate) fn bytes(&self) -> usize {
        self.messages.bytes()
    }

    /// The memory that the batch holds, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.messages.memory_bytes() + size_of_val(&self.publishes[..])
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    pub(crate) fn push(&mut self, channel: u16, message: &Message) {
        let Message { target, mandatory, is_copy, stored, routing_key, further_routing_keys, options } =
            message;

        let has_same_sender =
            self.publishes.last().is_some_and(|last| last.channel == channel && last.mandatory == *mandatory);

        let has_joined = self.messages.push(&NewMessage {
            topic: &target.topic,
            stored,
            routing_key: routing_key.clone(),
            further_routing_keys,
            options: *options,
            // A link takes a returned message for lost, so retention must count for it.
            mandatory: *mandatory && !is_copy,
            may_share_outcome: has_same_sender,
        });
        self.steps = self.steps.saturating_add(message.steps());

        match self.publishes.last_mut() {
            Some(last) if has_joined => last.count += 1,
            _ => self.publishes.push(Publish {
                channel,
                topic: target.topic.clone(),
                mandatory: *mandatory,
                count: 1,
                fragment_start: 0,
            }),
        }
    }

    pub(super) fn encode(self) -> EncodedBatch {
        let Self { messages, mut publishes, .. } = self;
        let (encoded, fragments) = messages.encode();

        let mut fragment_start = 0;
        for (publish, view) in publishes.iter_mut().zip(encoded.iter()) {
            publish.fragment_start = fragment_start;
            fragment_start += view.fragment_bytes;
        }

        let may_return = publishes.iter().any(|publish| publish.mandatory);
        let returnable = if may_return { fragments.clone() } else { Bytes::new() };
        EncodedBatch {
            publishes: encoded,
            fragments,
            submitted: SubmittedBatch { publishes, fragments: returnable, carries_acks: false },
        }
    }
}
