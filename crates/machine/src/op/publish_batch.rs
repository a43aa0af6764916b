//! Collects single messages into [`Publishes`], for protocols whose clients publish one message at a time.

use super::publishes::{PublishView, Publishes, PublishesBuilder, RunView, Runs};
use crate::block;
use crate::message::options::MessageOptions;
use bytes::{Bytes, BytesMut};
use quorate_types::TopicName;
use std::ops::Range;

/// Messages that are not yet submitted, in order. Consecutive ones share a publish where that changes no result.
#[derive(Debug, Default)]
pub struct PublishBatch {
    /// The stored forms of all messages, and a routing key list for each message with several routing keys.
    stored: Vec<u8>,
    messages: Vec<BatchedMessage>,
    publishes: Vec<BatchedPublish>,
}

/// A message for [`PublishBatch::push`].
#[derive(Debug)]
pub struct NewMessage<'a> {
    /// The topic to publish to.
    pub topic: &'a TopicName,
    /// An encoded `quorate.v1.Message`.
    pub stored: &'a [u8],
    /// The part of `stored` by which the message is routed. It must be a valid routing key.
    pub routing_key: Range<usize>,
    /// Continues the routing key as a list, if the message has further routing keys.
    pub further_routing_keys: &'a str,
    /// The options that the state machine needs.
    pub options: MessageOptions,
    /// See [`PublishView::mandatory`].
    pub mandatory: bool,
    /// Whether the message may share the outcome of the previous one.
    pub may_share_outcome: bool,
}

/// The ranges refer to [`PublishBatch::stored`].
#[derive(Debug)]
struct BatchedMessage {
    stored: Range<usize>,
    routing_key: Range<usize>,
    options: MessageOptions,
}

#[derive(Debug)]
struct BatchedPublish {
    topic: TopicName,
    mandatory: bool,
    count: usize,
}

impl PublishBatch {
    /// Whether the batch has no message.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Number of messages.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Total size of the stored forms.
    pub fn bytes(&self) -> usize {
        self.stored.len()
    }

    /// The memory that the batch holds, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.stored.capacity() + size_of_val(&self.messages[..]) + size_of_val(&self.publishes[..])
    }

    /// Appends a message. Returns whether it has joined the last publish instead of starting a new one.
    pub fn push(&mut self, message: &NewMessage<'_>) -> bool {
        let suits_previous = self.messages.last().is_some_and(|previous| previous.can_share_publish(message));
        let start = self.stored.len();
        self.stored.extend_from_slice(message.stored);
        let end = self.stored.len();

        let mut routing_key = start + message.routing_key.start..start + message.routing_key.end;
        if !message.further_routing_keys.is_empty() {
            self.stored.extend_from_within(routing_key);
            self.stored.extend_from_slice(message.further_routing_keys.as_bytes());
            routing_key = end..self.stored.len();
        }
        self.messages.push(BatchedMessage { stored: start..end, routing_key, options: message.options });

        if let Some(last) = self.publishes.last_mut().filter(|last| {
            suits_previous && last.topic == *message.topic && last.mandatory == message.mandatory
        }) {
            last.count += 1;
            return true;
        }
        self.publishes.push(BatchedPublish {
            topic: message.topic.clone(),
            mandatory: message.mandatory,
            count: 1,
        });
        false
    }

    /// Returns the publishes and their fragments. The outcomes list unroutable and refused messages one by one.
    pub fn encode(self) -> (Publishes, Bytes) {
        let Self { stored, messages, publishes } = self;
        let header_bytes: usize =
            publishes.iter().map(|publish| block::fragment_bytes(publish.count, 0)).sum();

        let mut builder = PublishesBuilder::default();
        let mut fragments = BytesMut::with_capacity(header_bytes + stored.len());
        let mut bodies = Vec::new();
        let mut runs = Vec::new();
        let mut messages = messages.iter();

        for publish in &publishes {
            bodies.clear();
            runs.clear();
            for message in messages.by_ref().take(publish.count) {
                bodies.push(&stored[message.stored.clone()]);
                add_to_runs(&stored[message.routing_key.clone()], message.options, &mut runs);
            }

            let fragment_start = to_u32(fragments.len());
            block::append_fragment(&mut fragments, &bodies);

            builder.push(&PublishView {
                allow_partial: true,
                topic: publish.topic.as_str(),
                runs: Runs::Listed(&runs),
                fragment_bytes: to_u32(fragments.len()) - fragment_start,
                message_bytes_max: to_u32(bodies.iter().map(|body| body.len()).max().unwrap_or(0)),
                create_topic: false,
                mandatory: publish.mandatory,
            });
        }

        (builder.build(), fragments.freeze())
    }
}

impl BatchedMessage {
    fn can_share_publish(&self, next: &NewMessage<'_>) -> bool {
        // The virtual host recognizes a duplicate only if it is alone in its publish.
        let has_id = self.options.message_id.is_some() || next.options.message_id.is_some();

        next.may_share_outcome && !has_id
    }
}

fn add_to_runs<'a>(routing_key: &'a [u8], options: MessageOptions, runs: &mut Vec<RunView<'a>>) {
    match runs.last_mut() {
        Some(run) if run.routing_key.as_bytes() == routing_key && run.options == options => run.count += 1,
        _ => {
            let routing_key = std::str::from_utf8(routing_key);
            debug_assert!(routing_key.is_ok(), "routing keys are validated when they arrive");
            runs.push(RunView { routing_key: routing_key.unwrap_or_default(), count: 1, options });
        }
    }
}

/// A batch is limited to a few MiB.
fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
