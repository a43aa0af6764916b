//! Collects published messages, and encodes them for one operation.
//!
//! A *publish* is consecutive messages of one channel for one exchange. The shard stores or refuses it as a
//! whole. Its payloads form one fragment (see [`quorate_machine::block`]).

use crate::request::PublishTarget;
use bytes::{Bytes, BytesMut};
use quorate_machine::{MessageOptions, PublishView, Publishes, PublishesBuilder, RunView, Runs, block};
use quorate_types::{TopicName, subjects};
use std::ops::Range;

/// The sizes of consecutive messages in a publish differ by at most this factor.
const SIZE_FACTOR_MAX: usize = 2;

/// A message that a client has sent completely.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) target: PublishTarget,
    pub(super) mandatory: bool,
    /// The stored form (see [`crate::message`]).
    pub(super) stored: Vec<u8>,
    /// The part of `stored` by which the message is routed.
    pub(super) subject: Range<usize>,
    /// Continues the subject as a list, if the message has further routing keys.
    pub(super) further_subjects: String,
    pub(super) options: MessageOptions,
}

impl Message {
    /// The most steps that routing the message can take.
    pub(super) fn steps(&self) -> u64 {
        let subject_count = subjects(&self.further_subjects).count() as u64;
        self.target.steps_per_message.saturating_mul(subject_count)
    }
}

/// Messages that are not yet submitted, in order.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The stored forms of all messages, and a subject list for each message with several subjects.
    stored: Vec<u8>,
    messages: Vec<BatchedMessage>,
    publishes: Vec<Publish>,
    /// The most steps that routing the messages can take.
    steps: u64,
}

/// The ranges refer to [`Batch::stored`].
#[derive(Debug)]
struct BatchedMessage {
    stored: Range<usize>,
    subject: Range<usize>,
    options: MessageOptions,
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
        self.stored.len()
    }

    /// The memory that the batch holds, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.stored.capacity() + size_of_val(&self.messages[..]) + size_of_val(&self.publishes[..])
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    pub(super) fn push(&mut self, channel: u16, message: &Message) {
        let Message { target, mandatory, stored, subject, further_subjects, options } = message;

        let start = self.stored.len();
        let suits_previous = self.messages.last().is_some_and(|previous| previous.can_share_publish(message));

        self.stored.extend_from_slice(stored);
        let end = self.stored.len();

        let mut subject_list = start + subject.start..start + subject.end;
        if !further_subjects.is_empty() {
            self.stored.extend_from_within(subject_list);
            self.stored.extend_from_slice(further_subjects.as_bytes());
            subject_list = end..self.stored.len();
        }

        self.messages.push(BatchedMessage { stored: start..end, subject: subject_list, options: *options });
        self.steps = self.steps.saturating_add(message.steps());

        match self.publishes.last_mut() {
            Some(last) if last.channel == channel && suits_previous && last.can_include(message) => {
                last.count += 1
            }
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
        let Self { stored, messages, mut publishes, .. } = self;
        let header_bytes: usize =
            publishes.iter().map(|publish| block::fragment_bytes(publish.count as usize, 0)).sum();

        let mut builder = PublishesBuilder::default();
        let mut fragments = BytesMut::with_capacity(header_bytes + stored.len());
        let mut bodies = Vec::new();
        let mut runs = Vec::new();
        let mut messages = messages.iter();

        for publish in &mut publishes {
            bodies.clear();
            runs.clear();
            for message in messages.by_ref().take(publish.count as usize) {
                bodies.push(&stored[message.stored.clone()]);
                add_to_runs(&stored[message.subject.clone()], message.options, &mut runs);
            }

            publish.fragment_start = to_u32(fragments.len());
            block::append_fragment(&mut fragments, &bodies);

            builder.push(&PublishView {
                unmatched: None,
                split_fragments: &[],
                topic: publish.topic.as_str(),
                runs: Runs::Listed(&runs),
                fragment_bytes: to_u32(fragments.len()) - publish.fragment_start,
                message_bytes_max: to_u32(bodies.iter().map(|body| body.len()).max().unwrap_or(0)),
                create_topic: false,
                // The shard would refuse the whole publish. AMQP returns single messages instead.
                mandatory: false,
            });
        }

        let fragments = fragments.freeze();
        let may_return = publishes.iter().any(|publish| publish.mandatory);
        let returnable = if may_return { fragments.clone() } else { Bytes::new() };
        EncodedBatch {
            publishes: builder.build(),
            fragments,
            submitted: SubmittedBatch { publishes, fragments: returnable },
        }
    }
}

impl BatchedMessage {
    fn can_share_publish(&self, next: &Message) -> bool {
        // A queue can get a limit in bytes later, so the average size of a publish must never be far off.
        let factor_max = if next.target.needs_exact_sizes { 1 } else { SIZE_FACTOR_MAX };
        let smaller = self.stored.len().min(next.stored.len());
        let larger = self.stored.len().max(next.stored.len());

        larger <= smaller * factor_max && !self.options.message_id.is_some()
    }
}

impl Publish {
    fn can_include(&self, message: &Message) -> bool {
        // The shard recognizes a duplicate only if it is alone in its publish.
        let needs_own_publish = message.target.may_be_refused || message.options.message_id.is_some();

        self.topic == message.target.topic && self.mandatory == message.mandatory && !needs_own_publish
    }
}

fn add_to_runs<'a>(subject: &'a [u8], options: MessageOptions, runs: &mut Vec<RunView<'a>>) {
    match runs.last_mut() {
        Some(run) if run.subject.as_bytes() == subject && run.options == options => run.count += 1,
        _ => {
            let subject = std::str::from_utf8(subject);
            debug_assert!(subject.is_ok(), "routing keys are validated when they arrive");
            runs.push(RunView { subject: subject.unwrap_or_default(), count: 1, options });
        }
    }
}

/// A batch is limited to a few MiB.
fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
