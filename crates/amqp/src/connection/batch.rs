//! Collects published messages, and encodes them for one operation.
//!
//! A *publish* is consecutive messages of one channel for one exchange.
//! Its payloads form one fragment (see [`quorate_machine::block`]).

use crate::request::PublishTarget;
use bytes::Bytes;
use quorate_machine::{MessageOptions, NewMessage, PublishBatch, Publishes};
use quorate_types::{TopicName, routing_keys};
use std::ops::Range;

/// A message that a client has sent completely.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) target: PublishTarget,
    pub(super) mandatory: bool,
    /// Whether the channel is that of a link.
    pub(super) is_copy: bool,
    /// The stored form (see [`crate::message`]).
    pub(super) stored: Vec<u8>,
    /// The part of `stored` by which the message is routed.
    pub(super) routing_key: Range<usize>,
    /// Continues the routing key as a list, if the message has further keys.
    pub(super) further_routing_keys: String,
    pub(super) options: MessageOptions,
}

impl Message {
    /// The most steps that routing the message can take.
    pub(super) fn steps(&self) -> u64 {
        let routing_key_count = routing_keys(&self.further_routing_keys).count() as u64;
        let keys = self.stored[self.routing_key.clone()].iter().chain(self.further_routing_keys.as_bytes());
        let word_count = routing_key_count + keys.filter(|byte| **byte == b'.').count() as u64;

        self.target
            .steps_per_message
            .saturating_mul(routing_key_count)
            .saturating_add(self.target.steps_per_word * word_count)
    }
}

/// Messages that are not yet submitted, in order.
#[derive(Debug, Default)]
pub(super) struct Batch {
    messages: PublishBatch,
    publishes: Vec<Publish>,
    /// The most steps that routing the messages can take.
    steps: u64,
}

/// The facts about a publish that a channel needs to confirm or return its messages.
#[derive(Debug)]
pub(super) struct Publish {
    pub(super) channel: u16,
    pub(super) topic: TopicName,
    pub(super) mandatory: bool,
    pub(super) count: u32,
    /// The position of the publish's fragment among the payloads of the operation.
    pub(super) fragment_start: u32,
}

/// A batch in the form that an operation needs.
pub(super) struct EncodedBatch {
    pub(super) publishes: Publishes,
    pub(super) fragments: Bytes,
    pub(super) submitted: SubmittedBatch,
}

/// A batch whose answer is awaited.
#[derive(Debug)]
pub(super) struct SubmittedBatch {
    pub(super) publishes: Vec<Publish>,
    /// The payloads. Empty unless a message is mandatory, and may have to be returned.
    pub(super) fragments: Bytes,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Number of messages.
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Total size of the stored forms.
    pub(super) fn bytes(&self) -> usize {
        self.messages.bytes()
    }

    /// The memory that the batch holds, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.messages.memory_bytes() + size_of_val(&self.publishes[..])
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    pub(super) fn push(&mut self, channel: u16, message: &Message) {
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
            submitted: SubmittedBatch { publishes, fragments: returnable },
        }
    }
}
