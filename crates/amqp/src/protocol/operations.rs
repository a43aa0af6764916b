//! Turns the publishes and settlements of all channels into few operations, and remembers the unanswered ones.
//!
//! Messages and settlements are collected until the node asks for the next request, or until any other request is made.
//! Everything from one socket read therefore shares one publish operation, and one settle for each consumer.
//!
//! The order of a channel stays. A publish follows the earlier settlements, because they can make room for it in a full queue. A
//! settlement follows the earlier publishes, because a worker must not lose both its input and its result.

use super::batch::{Batch, EncodedBatch, SubmittedBatch};
use super::message::Message;
use crate::request::Request;
use bytes::Bytes;
use quorate_machine::{Commit, CommitSettle, SettleAndPublish, Settlement, VhostOp};
use quorate_types::{ConsumerId, Limits};
use std::collections::{BTreeMap, VecDeque};

/// A batch ends at this many messages or bytes, so that its first message is not delayed for long.
const BATCH_MESSAGES_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The most messages that one settle covers. The virtual host limits both the ranges and the leases of a settle.
const SETTLED_MESSAGES_MAX: u64 = Settlement::PER_OP_MAX as u64;

/// The memory that an unanswered operation holds in addition to its payloads, in bytes.
const OPERATION_BYTES: usize = 512;

/// The least that a message counts towards the limit on unconfirmed bytes. So a burst of tiny messages fits the send window of a consumer.
const MESSAGE_BYTES_MIN: usize = 512;

/// The requests of a connection, and its operations that the virtual host has not answered.
#[derive(Debug, Default)]
pub struct Operations {
    batch: Batch,
    /// The acks that precede a message of `batch`. They are applied in one operation with it.
    batch_acks: BatchAcks,
    /// Whether the virtual host has [`VhostOp::SettleAndPublish`].
    may_batch_acks: bool,
    /// They follow `batch`.
    settles: BTreeMap<ConsumerId, Settle>,
    requests: VecDeque<Request>,
    /// In the order of submission, each with its size in bytes.
    unanswered: VecDeque<(Unanswered, usize)>,
    unanswered_bytes: usize,
    answered_count: u64,
    /// For each channel, the number of unanswered publishes, requeues and commits. Its next synchronous method waits for
    /// them, so that it sees their effects and follows their errors. Plain acks have neither.
    awaited: BTreeMap<u16, usize>,
}

/// The acks that a batch carries.
#[derive(Debug, Default)]
struct BatchAcks {
    settles: BTreeMap<ConsumerId, Vec<Settlement>>,
    messages: u64,
}

/// The settlements of one consumer that are not yet submitted.
#[derive(Debug, Default)]
struct Settle {
    channel: u16,
    settlements: Vec<Settlement>,
    messages: u64,
    /// The consumer's channel, if it must wait for the answer.
    awaited_by: Option<u16>,
    credit: Option<CreditChange>,
}

/// The sum of the changes to a consumer's credit that are not yet submitted.
#[derive(Clone, Copy, Debug)]
struct CreditChange {
    from: u32,
    to: u32,
}

impl Settle {
    fn precedes_publish_on(&self, channel: u16) -> bool {
        self.channel == channel && !self.settlements.is_empty()
    }

    /// Removes the change of the credit if it lowers the credit.
    fn take_lower_credit(&mut self, consumer: ConsumerId) -> Option<Request> {
        let change = self.credit.take_if(|change| change.to < change.from)?;

        Some(Request::SetLinkCredit { consumer, credit: change.to })
    }
}

/// An operation that was submitted.
#[derive(Debug)]
pub enum Unanswered {
    /// Messages of any channels.
    Publish(SubmittedBatch),
    /// Settlements of one consumer.
    Settle {
        /// The consumer's channel, if it waits for the answer.
        awaited_by: Option<u16>,
    },
    /// A transaction.
    Commit {
        /// The channel that has committed.
        channel: u16,
        /// The messages that the transaction publishes.
        batch: SubmittedBatch,
    },
}

impl Unanswered {
    /// Whether the operation has settlements that the client takes for done.
    pub(super) fn settles_silently(&self) -> bool {
        match self {
            Self::Publish(batch) => batch.carries_acks,
            Self::Settle { .. } => true,
            Self::Commit { .. } => false,
        }
    }

    /// The channels that wait for the answer. A channel can occur several times.
    pub fn awaited_by(&self) -> impl Iterator<Item = u16> {
        let (publishes, channel) = match self {
            Self::Publish(batch) => (&batch.publishes[..], None),
            Self::Settle { awaited_by } => (&[][..], *awaited_by),
            Self::Commit { channel, .. } => (&[][..], Some(*channel)),
        };

        publishes.iter().map(|publish| publish.channel).chain(channel)
    }
}

impl Operations {
    /// Lets acks share the operation of later publishes. Until then, each publish that follows an ack begins a new operation.
    pub fn allow_acks_in_batches(&mut self) {
        self.may_batch_acks = true;
    }

    /// Adds a complete message to the next publish operation.
    pub fn publish(&mut self, channel: u16, message: &Message, limits: &Limits) {
        let follows_settlements = self.settles.values().any(|settle| settle.precedes_publish_on(channel));

        // A batch with acks cannot be sent in parts, so it stays well below the limit on work.
        let has_acks = follows_settlements || self.batch_acks.messages > 0;
        let steps_max = u64::from(limits.steps_max) / if has_acks { 2 } else { 1 };

        let is_full = self.batch.len() >= BATCH_MESSAGES_MAX
            || self.batch.bytes() + message.stored.len() > BATCH_BYTES_MAX
            || self.batch.steps().saturating_add(message.steps()) > steps_max;
        if is_full {
            self.submit_batch();
        }

        if follows_settlements {
            if self.can_batch_settlements(channel) {
                self.move_acks_into_batch(channel);
            } else {
                self.flush();
            }
        }
        self.batch.push(channel, message);
    }

    /// Only acks may precede earlier publishes within an operation. A requeued message could take the room of one of them.
    fn can_batch_settlements(&self, channel: u16) -> bool {
        let mut settles = self.settles.values().filter(|settle| settle.precedes_publish_on(channel));
        let messages: u64 = settles.clone().map(|settle| settle.messages).sum();

        self.may_batch_acks
            && self.batch_acks.messages + messages <= SETTLED_MESSAGES_MAX
            && settles.all(|settle| settle.awaited_by.is_none())
    }

    fn move_acks_into_batch(&mut self, channel: u16) {
        let settles = self.settles.iter_mut().filter(|(_, settle)| settle.precedes_publish_on(channel));

        for (consumer, settle) in settles {
            let acks = self.batch_acks.settles.entry(*consumer).or_default();
            settle.settlements.drain(..).for_each(|ack| append_settlement(acks, ack));
            self.batch_acks.messages += std::mem::take(&mut settle.messages);
        }
    }

    /// Adds a settlement to the consumer's next settle operation.
    pub fn settle(&mut self, channel: u16, consumer: ConsumerId, mut settlement: Settlement) {
        loop {
            let settle = self.settles.entry(consumer).or_default();
            settle.channel = channel;
            if !settlement.verdict.is_ack() {
                settle.awaited_by = Some(channel);
            }

            let room = SETTLED_MESSAGES_MAX - settle.messages;
            let count = settlement.last - settlement.first + 1;
            if count <= room {
                settle.messages += count;
                return append_settlement(&mut settle.settlements, settlement);
            }

            if room > 0 {
                append_settlement(
                    &mut settle.settlements,
                    Settlement { last: settlement.first + room - 1, ..settlement.clone() },
                );
                settlement.first += room;
            }
            self.flush();
        }
    }

    /// Makes a [`Request::SetLinkCredit`] together with the consumer's next settle. A client that settles messages and grants as much
    /// credit again therefore changes nothing.
    pub fn change_credit(&mut self, consumer: ConsumerId, from: u32, to: u32) {
        self.settles.entry(consumer).or_default().credit.get_or_insert(CreditChange { from, to }).to = to;
    }

    pub(crate) fn commit(
        &mut self,
        channel: u16,
        settles: Vec<CommitSettle>,
        batch: Batch,
        must_store: bool,
    ) {
        self.flush();

        let EncodedBatch { publishes, fragments, submitted } = batch.encode();
        let op = VhostOp::Commit(Box::new(Commit { settles, publishes, must_store }));
        self.submit(op, fragments, Unanswered::Commit { channel, batch: submitted });
    }

    /// Queues a request behind everything that was collected before it.
    pub(super) fn request(&mut self, request: Request) {
        self.flush();
        self.requests.push_back(request);
    }

    pub(super) fn next_request(&mut self) -> Option<Request> {
        if self.requests.is_empty() {
            self.flush();
        }

        let request = self.requests.pop_front();
        release_if_empty(&mut self.requests);
        request
    }

    /// Removes the oldest unanswered operation, because its answer has arrived.
    pub(super) fn pop_answered(&mut self) -> Option<Unanswered> {
        let (operation, bytes) = self.unanswered.pop_front()?;
        self.unanswered_bytes -= bytes;
        self.answered_count += 1;
        release_if_empty(&mut self.unanswered);

        for channel in operation.awaited_by() {
            let count = self.awaited.remove(&channel).unwrap_or(0);
            debug_assert!(count > 0, "the operation was counted when it was submitted");
            if count > 1 {
                self.awaited.insert(channel, count - 1);
            }
        }
        Some(operation)
    }

    /// Whether a synchronous method of the channel must wait. Submits what was collected, so that the wait ends.
    pub(crate) fn is_awaited_by(&mut self, channel: u16) -> bool {
        self.flush();
        self.awaited.contains_key(&channel)
    }

    /// Whether all operations are answered. Submits what was collected.
    pub(super) fn are_answered(&mut self) -> bool {
        self.flush();
        self.unanswered.is_empty()
    }

    /// Number of operations so far. Submits what was collected.
    pub fn submitted_count(&mut self) -> u64 {
        self.flush();
        self.answered_count + self.unanswered.len() as u64
    }

    /// Number of operations that were answered so far.
    pub fn answered_count(&self) -> u64 {
        self.answered_count
    }

    pub(super) fn unanswered_bytes(&self) -> usize {
        self.unanswered_bytes
    }

    fn flush(&mut self) {
        self.submit_batch();

        while let Some((consumer, settle)) = self.settles.pop_first() {
            self.submit_settle(consumer, settle);
        }
    }

    /// A lower credit precedes the settlements, or they would make room for messages that the client has not asked for. A higher
    /// credit follows them, or new messages would overtake the requeued ones.
    fn submit_settle(&mut self, consumer: ConsumerId, mut settle: Settle) {
        self.requests.extend(settle.take_lower_credit(consumer));

        let Settle { settlements, awaited_by, credit, .. } = settle;
        if !settlements.is_empty() {
            self.submit(
                VhostOp::Settle { consumer, settlements },
                Bytes::new(),
                Unanswered::Settle { awaited_by },
            );
        }
        self.requests.extend(credit.map(|change| Request::SetLinkCredit { consumer, credit: change.to }));
    }

    fn submit_batch(&mut self) {
        if self.batch.is_empty() {
            return;
        }

        let EncodedBatch { publishes, fragments, submitted } = std::mem::take(&mut self.batch).encode();
        let BatchAcks { settles, .. } = std::mem::take(&mut self.batch_acks);
        if settles.is_empty() {
            return self.submit(VhostOp::Publish(publishes), fragments, Unanswered::Publish(submitted));
        }

        for &consumer in settles.keys() {
            let lower = self.settles.get_mut(&consumer).and_then(|settle| settle.take_lower_credit(consumer));
            self.requests.extend(lower);
        }
        let op = VhostOp::SettleAndPublish(Box::new(SettleAndPublish { settles, publishes }));
        self.submit(op, fragments, Unanswered::Publish(SubmittedBatch { carries_acks: true, ..submitted }));
    }

    fn submit(&mut self, op: VhostOp, fragment: Bytes, operation: Unanswered) {
        for channel in operation.awaited_by() {
            *self.awaited.entry(channel).or_default() += 1;
        }

        let batch = op.publishes().filter(|_| matches!(operation, Unanswered::Publish(_)));
        let messages = batch.map_or(0, |publishes| usize::try_from(publishes.messages()).unwrap_or_default());
        let bytes = OPERATION_BYTES + fragment.len().max(messages * MESSAGE_BYTES_MIN);
        self.unanswered_bytes += bytes;
        self.unanswered.push_back((operation, bytes));
        self.requests.push_back(Request::Submit { op, fragment });
    }
}

/// Appends a settlement, and merges it with the previous one if it continues that range.
pub(crate) fn append_settlement(settlements: &mut Vec<Settlement>, next: Settlement) {
    match settlements.last_mut() {
        Some(last)
            if last.last + 1 == next.first
                && last.attempt == next.attempt
                && last.verdict == next.verdict =>
        {
            last.last = next.last;
        }
        _ => settlements.push(next),
    }
}

/// Frees the memory of a burst, because the connection may now stay idle.
fn release_if_empty<T>(queue: &mut VecDeque<T>) {
    const IDLE_CAPACITY: usize = 4;

    if queue.is_empty() {
        queue.shrink_to(IDLE_CAPACITY);
    }
}
