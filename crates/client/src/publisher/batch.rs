//! A batch: the messages of one publish request, and the callers that wait for their results.
//!
//! Methods that remove messages return the [window](crate::publisher) capacity that the messages held, as
//! [`Permits`] for the caller to release.
//!
//! Consecutive messages for one topic form a [`Run`], and the response has one outcome per run. A *commit* is a batch
//! that also settles deliveries, atomically.

use super::flush::{FlushTracker, PendingConfirm};
use super::{Encoded, Permits};
use crate::error::PublishError;
use crate::message::Receipt;
use bytes::BytesMut;
use prost::Message as _;
use quorate_types::message::{ID_HEADER, Properties};
use quorate_wire::v1;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Maximum messages per request, except for commits and a producer's requests, which are never split. Well below a
/// node's limit of 10,000, but enough to amortize the cost of a request.
pub(super) const BATCH_MESSAGES_MAX: usize = 1_000;
/// A batch stops growing at this size: a quarter of the largest log entry. A single call can exceed it.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;
/// A message of at least this size gets its own request if it is published alone. Messages to one topic are refused
/// together, so an oversized message would otherwise make others fail.
pub(super) const SEPARATE_REQUEST_BYTES: usize = 64 << 10;
/// Below this size, the overhead of a request outweighs its content.
pub(super) const SMALL_BYTES: usize = 32 << 10;
/// Size of the shared buffers that small messages are encoded into.
const ARENA_BYTES: usize = 64 << 10;

/// A caller that waits for the result of the messages of one publish call.
#[derive(Debug)]
pub(super) struct Waiter {
    /// Number of messages, which is also the window capacity that they hold. For a commit, it is only the capacity: at
    /// least 1, and at most the window.
    pub(super) count: u32,
    /// Bytes of window capacity that the messages hold.
    pub(super) window_bytes: u32,
    pub(super) deadline: Instant,
    /// `None` once the result has been sent.
    pub(super) confirm: Option<ConfirmSender>,
    /// Set from queueing until completion, so that flushes wait for this result.
    pending: Option<PendingConfirm>,
}

/// The channel on which a waiter receives its result.
#[derive(Debug)]
pub(super) enum ConfirmSender {
    /// Receives the receipt of the waiter's messages.
    Messages(oneshot::Sender<Result<Receipt, PublishError>>),
    /// Receives one receipt for each [`Run`] of a commit.
    Commit(oneshot::Sender<Result<Vec<Receipt>, PublishError>>),
}

impl Waiter {
    /// Creates a waiter for `count` messages that hold `window_bytes` of the window.
    pub(super) fn new(count: u32, window_bytes: u32, deadline: Instant, confirm: ConfirmSender) -> Self {
        Self { count, window_bytes, deadline, confirm: Some(confirm), pending: None }
    }

    /// Registers the waiter, so that later flushes wait for it.
    pub(super) fn register(self, tracker: &Arc<FlushTracker>) -> Self {
        Self { pending: Some(PendingConfirm::new(tracker)), ..self }
    }

    /// Sends the result. Does nothing if it was already sent, or if the caller has dropped the confirmation.
    pub(super) fn complete(&mut self, outcome: Result<Receipt, PublishError>) {
        match self.confirm.take() {
            Some(ConfirmSender::Messages(confirm)) => drop(confirm.send(outcome)),
            Some(ConfirmSender::Commit(confirm)) => drop(confirm.send(outcome.map(|receipt| vec![receipt]))),
            None => {}
        }
        self.pending = None;
    }
}

/// Consecutive messages of a batch for the same topic. They are stored or refused together.
#[derive(Debug)]
struct Run {
    /// The encoded topic name.
    topic: Encoded,
    /// Number of messages, at least 1.
    messages: usize,
    /// A message has an ID and may be a duplicate, so no other message can join this run.
    has_id: bool,
}

/// The messages of one request.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) messages: Vec<Encoded>,
    pub(super) waiters: Vec<Waiter>,
    /// The topics of `messages`, in order. The messages of one waiter are in one run, except in a commit.
    runs: VecDeque<Run>,
    bytes: usize,
    /// No further publish call may join the batch.
    is_sealed: bool,
    /// Set if the batch is a commit, which publishes and settles messages atomically.
    pub(super) commit: Option<v1::Commit>,
    /// A producer's sequence number. A batch that has one is always sent, to avoid a gap.
    pub(super) sequence: Option<u64>,
    /// Refuse messages that match no queue. Except in a commit, each publish call then has its own run, so that
    /// it fails alone.
    mandatory: bool,
}

impl Batch {
    /// Creates an empty batch that accepts messages until it is full.
    pub(super) fn new(mandatory: bool) -> Self {
        Self { mandatory, ..Self::default() }
    }

    /// Creates a batch for a single waiter, which no other messages can join.
    pub(super) fn sealed(waiter: Waiter, sequence: Option<u64>, mandatory: bool) -> Self {
        Self { waiters: vec![waiter], is_sealed: true, sequence, ..Self::new(mandatory) }
    }

    /// Whether the batch can no longer grow.
    pub(super) fn is_full(&self) -> bool {
        self.is_sealed || self.messages.len() >= BATCH_MESSAGES_MAX
    }

    /// Whether the overhead of a request would outweigh the batch's content.
    pub(super) fn is_small(&self) -> bool {
        self.bytes < SMALL_BYTES
    }

    /// Whether the messages of one publish call fit into the batch.
    pub(super) fn has_room_for(&self, topic: &str, count: usize, bytes: usize) -> bool {
        let topic_bytes = if self.continues_last_run(topic) { 0 } else { topic.len() };
        !self.is_sealed
            && !needs_separate_request(count, bytes)
            && self.messages.len() + count <= BATCH_MESSAGES_MAX
            && self.bytes + bytes + topic_bytes <= BATCH_BYTES_MAX
    }

    /// Adds the messages of one publish call, and their waiter.
    pub(super) fn add_with_waiter(
        &mut self,
        topic: &str,
        messages: &[v1::Message],
        bytes: usize,
        waiter: Waiter,
        arena: &mut BytesMut,
    ) {
        self.is_sealed = needs_separate_request(messages.len(), bytes);
        self.bytes += bytes;
        self.waiters.push(waiter);
        self.add_messages(topic, messages, arena);
    }

    /// Adds messages whose waiter is already in the batch.
    pub(super) fn add_messages(&mut self, topic: &str, messages: &[v1::Message], arena: &mut BytesMut) {
        let has_id = messages.iter().any(has_message_id);
        let continues_last_run = !has_id && self.continues_last_run(topic);
        match self.runs.back_mut() {
            Some(run) if continues_last_run => run.messages += messages.len(),
            _ => {
                self.bytes += topic.len();
                let topic = encoded_topic(arena, topic);
                self.runs.push_back(Run { topic, messages: messages.len(), has_id });
            }
        }
        self.messages.extend(messages.iter().map(|message| encode(arena, message)));
    }

    /// Whether messages to `topic` can join the last run.
    fn continues_last_run(&self, topic: &str) -> bool {
        let may_share_run = !self.mandatory || self.commit.is_some();
        may_share_run && self.runs.back().is_some_and(|run| run.topic == topic && !run.has_id)
    }

    /// Number of outcomes that the response must have: at least 1.
    pub(super) fn outcome_count(&self) -> usize {
        self.runs.len().max(1)
    }

    /// Builds the request, without virtual host, session and sequence number.
    pub(super) fn request(&self) -> v1::PublishRequest {
        let mut rest = self.messages.as_slice();
        let mandatory = self.mandatory;
        let mut runs = self.runs.iter().map(|run| {
            let (messages, later) = rest.split_at(run.messages.min(rest.len()));
            rest = later;
            v1::TopicMessages { topic: run.topic.clone(), messages: messages.to_vec(), mandatory }
        });
        let commit = self.commit.clone();
        let Some(first) = runs.next() else { return v1::PublishRequest { commit, ..Default::default() } };
        v1::PublishRequest {
            commit,
            topic: String::from_utf8_lossy(&first.topic).into_owned(),
            messages: first.messages,
            mandatory,
            extra_topics: runs.collect(),
            ..Default::default()
        }
    }

    /// Fails and removes the messages that have timed out, and returns their window capacity. Waiters are in deadline
    /// order.
    pub(super) fn expire(&mut self, now: Instant, error: &PublishError) -> Permits {
        let expired = self.waiters.iter().take_while(|w| w.deadline <= now).count();
        self.split_off_front(expired).fail_all(error)
    }

    /// If the batch has more than `messages_max` messages, removes the first publish calls and returns them as a smaller batch.
    /// The messages of one call stay together.
    pub(super) fn split_at_most(&mut self, messages_max: usize) -> Option<Self> {
        if self.messages.len() <= messages_max || self.waiters.len() == 1 {
            return None;
        }

        let mut count = 0;
        let fitting = self.waiters.iter().take_while(|waiter| {
            count += waiter.count as usize;
            count <= messages_max
        });
        Some(self.split_off_front(fitting.count().max(1)))
    }

    /// Removes the first waiters with their messages.
    fn split_off_front(&mut self, waiter_count: usize) -> Self {
        let mut front = Self::new(self.mandatory);
        front.waiters = self.waiters.drain(..waiter_count).collect();

        let mut remaining = permits_of(&front.waiters).messages.min(self.messages.len());
        front.messages = self.messages.drain(..remaining).collect();
        front.bytes = front.messages.iter().map(Encoded::len).sum();
        self.bytes = self.bytes.saturating_sub(front.bytes);

        while remaining > 0
            && let Some(run) = self.runs.front_mut()
        {
            let messages = remaining.min(run.messages);
            front.runs.push_back(Run { topic: run.topic.clone(), messages, has_id: run.has_id });
            run.messages -= messages;
            remaining -= messages;
            if run.messages == 0 {
                self.runs.pop_front();
            }
        }
        front
    }

    /// Sends each waiter the outcome of its run, and returns the batch's window capacity.
    pub(super) fn complete_each(
        mut self,
        outcomes: impl IntoIterator<Item = Result<v1::Receipt, PublishError>>,
    ) -> Permits {
        if self.commit.is_some() {
            return self.complete_commit(outcomes);
        }
        let mut waiters = self.waiters.iter_mut();
        for (run, outcome) in self.runs.iter().zip(outcomes) {
            let mut completed = 0;
            while completed < run.messages as u64
                && let Some(waiter) = waiters.next()
            {
                waiter.complete(match &outcome {
                    Ok(receipt) => Ok(Receipt::part(receipt, completed, waiter.count)),
                    Err(error) => Err(error.clone()),
                });
                completed += u64::from(waiter.count);
            }
        }
        permits_of(&self.waiters)
    }

    /// Sends all receipts of a commit to its single waiter.
    fn complete_commit(
        mut self,
        outcomes: impl IntoIterator<Item = Result<v1::Receipt, PublishError>>,
    ) -> Permits {
        let receipts = outcomes.into_iter().map(|outcome| outcome.map(Receipt::from)).collect();
        if let Some(waiter) = self.waiters.first_mut()
            && let Some(ConfirmSender::Commit(confirm)) = waiter.confirm.take()
        {
            // The caller may have dropped the confirmation.
            drop(confirm.send(receipts));
        }
        permits_of(&self.waiters)
    }

    /// Fails all waiters with the same error, and returns the batch's window capacity.
    pub(super) fn fail_all(mut self, error: &PublishError) -> Permits {
        self.waiters.iter_mut().for_each(|waiter| waiter.complete(Err(error.clone())));
        permits_of(&self.waiters)
    }
}

fn needs_separate_request(messages: usize, bytes: usize) -> bool {
    messages == 1 && bytes >= SEPARATE_REQUEST_BYTES
}

fn permits_of(waiters: &[Waiter]) -> Permits {
    waiters.iter().map(|w| Permits { messages: w.count as usize, bytes: w.window_bytes as usize }).sum()
}

/// Encodes a message. Small messages share a buffer, so hundreds of them need only one allocation.
fn encode(arena: &mut BytesMut, message: &v1::Message) -> Encoded {
    let bytes = message.encoded_len();
    if bytes > ARENA_BYTES / 4 {
        return message.encode_to_vec().into();
    }
    make_room(arena, bytes);
    message.encode_raw(arena);
    arena.split().freeze()
}

fn encoded_topic(arena: &mut BytesMut, topic: &str) -> Encoded {
    make_room(arena, topic.len());
    arena.extend_from_slice(topic.as_bytes());
    arena.split().freeze()
}

fn make_room(arena: &mut BytesMut, bytes: usize) {
    if arena.capacity() < bytes {
        *arena = BytesMut::with_capacity(ARENA_BYTES);
    }
}

/// Whether a topic with a deduplication window would compare the message, which must then be alone in its run.
pub(super) fn has_message_id(message: &v1::Message) -> bool {
    let amqp_headers =
        Properties::decode(&message.amqp_properties).ok().and_then(|properties| properties.headers);

    !message.message_id.is_empty()
        || message.headers.iter().any(|header| header.name == ID_HEADER)
        || amqp_headers.is_some_and(|headers| headers.get(ID_HEADER).is_some())
}
