//! Checks the events of a trial (one run of `quorate prove`) against the delivery guarantees. The events are sends,
//! confirms, deliveries, acks and the final read of the topic.
//!
//! Most violations are detected when an event is recorded. Lost messages, refused messages that were stored, and wrong
//! order are counted by [`Checker::finish`]. The checker stores no payloads, only a small record per message.

use crate::payload::MessageId;
use crate::verdict::{Counts, Violations};

/// The outcome of a publish, as far as the publisher knows. After a timeout, the outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The publisher got a receipt. The message must stay stored at this offset.
    Confirmed {
        /// The message's offset in the topic. A confirm of AMQP or MQTT has none.
        offset: Option<u64>,
    },
    /// The message was definitely refused. It must never appear.
    Refused,
    /// The message may appear, but at most once.
    Unknown,
}

/// One delivery of a message to a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedDelivery {
    /// The message that was delivered.
    pub(crate) id: MessageId,
    /// The message's offset in the topic.
    pub(crate) offset: u64,
    /// The delivery attempt, counted from 1.
    pub(crate) attempt: u32,
    /// Identifies the consumer that received the message. A consumer gets a new id whenever it reattaches.
    pub(crate) attachment: u32,
}

/// One delivery over AMQP, which has neither an offset nor an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AmqpDelivery {
    pub(crate) id: MessageId,
    pub(crate) is_redelivered: bool,
    /// Identifies the consumer. A consumer that starts later has a higher id.
    pub(crate) attachment: u32,
}

/// The recorded state of one sent message.
#[derive(Clone, Copy, Debug, Default)]
struct Message {
    /// The offset at which the message was first seen, plus 1; 0 if it was not seen.
    offset_plus_one: u64,
    state: State,
    /// How often the final reads returned the message.
    times_read_back: u16,
    is_stored_twice: bool,
    /// The offset in the workers' target topic, plus 1; 0 if the message was not moved.
    moved_offset_plus_one: u64,
    is_moved_twice: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Pending,
    Confirmed,
    Refused,
    Unknown,
}

/// The delivery state of one message in one queue.
#[derive(Clone, Copy, Debug, Default)]
struct DeliveryState {
    /// The message's rank among the queue's first deliveries, counted from 1; 0 if it was not delivered.
    rank: u32,
    /// The highest attempt that was delivered.
    attempt: u32,
    /// The attachment that received `attempt`.
    attachment: u32,
    /// The attempt whose ack was committed; 0 if no ack was committed.
    acked_attempt: u32,
    /// True if a delivery after the ack was already counted, so that each message counts once.
    has_violation: bool,
    /// The committed ack of an AMQP consumer.
    amqp_ack: Option<AmqpAck>,
}

/// A committed ack of an AMQP consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AmqpAck {
    /// The consumer that acked.
    pub(crate) attachment: u32,
    /// The newest consumer at the time when the commit was answered.
    pub(crate) newest_attachment: u32,
}

#[derive(Debug)]
struct Queue {
    /// True if the queue never has more than one consumer, so that first deliveries must be in order.
    exclusive: bool,
    first_deliveries: u32,
    /// Indexed by publisher, then by sequence number.
    delivered: Vec<Vec<DeliveryState>>,
    /// Number of confirmed messages that this queue has not delivered yet.
    confirmed_undelivered: u64,
}

/// The state of all messages of one trial. Publishers and queues are numbered from 0.
#[derive(Debug)]
pub(crate) struct Checker {
    /// Indexed by publisher, then by sequence number.
    messages: Vec<Vec<Message>>,
    queues: Vec<Queue>,
    /// The message that was seen at each offset. A vector suffices, because only this trial uses the topic.
    offsets: Vec<Option<MessageId>>,
    /// How often the topic is read at the end. Each read must return every confirmed message.
    final_reads: usize,
    counts: Counts,
    violations: Violations,
}

/// How far an offset may exceed the expected range before it counts as a violation. Offsets index a vector, so a
/// corrupt offset must not cause a huge allocation.
const OFFSET_SLACK: u64 = 1 << 20;
/// The expected range of offsets per sent message.
const OFFSETS_PER_MESSAGE: u64 = 4;

impl Checker {
    /// Creates an empty checker. `exclusive` has one flag per queue, which is true if that queue has one
    /// consumer at a time.
    pub(crate) fn new(publishers: usize, exclusive: &[bool]) -> Self {
        let queue = |&exclusive: &bool| Queue {
            exclusive,
            first_deliveries: 0,
            delivered: vec![Vec::new(); publishers],
            confirmed_undelivered: 0,
        };
        Self {
            messages: vec![Vec::new(); publishers],
            queues: exclusive.iter().map(queue).collect(),
            offsets: Vec::new(),
            final_reads: 1,
            counts: Counts::default(),
            violations: Violations::default(),
        }
    }

    /// Records that a publisher is about to send its next message, and returns the id of that message.
    pub(crate) fn record_send(&mut self, publisher: u32) -> Option<MessageId> {
        let messages = self.messages.get_mut(usize::try_from(publisher).ok()?)?;
        let id = MessageId { publisher, sequence: messages.len() as u64 };
        messages.push(Message::default());
        self.counts.sent += 1;
        Some(id)
    }

    /// Records the outcome of a publish. Only the first outcome of a message is counted.
    pub(crate) fn record_outcome(&mut self, id: MessageId, outcome: Outcome) {
        let state = match outcome {
            Outcome::Confirmed { .. } => State::Confirmed,
            Outcome::Refused => State::Refused,
            Outcome::Unknown => State::Unknown,
        };
        let Some(message) = self.message(id) else { return };
        let is_first_outcome = message.state == State::Pending;
        message.state = state;
        if !is_first_outcome {
            return;
        }
        match outcome {
            Outcome::Confirmed { offset } => {
                self.counts.confirmed += 1;
                if let Some(offset) = offset {
                    self.record_offset(id, offset);
                }
                for queue in &mut self.queues {
                    if queue.slot(id).is_some_and(|d| d.rank == 0) {
                        queue.confirmed_undelivered += 1;
                    }
                }
            }
            Outcome::Refused => self.counts.refused += 1,
            Outcome::Unknown => self.counts.unknown += 1,
        }
    }

    /// Records a delivery to a consumer of `queue`.
    pub(crate) fn record_delivery(&mut self, queue: usize, delivery: ObservedDelivery) {
        if !self.count_delivery(queue, delivery.id) {
            return;
        }
        self.record_offset(delivery.id, delivery.offset);

        let Some(slot) = self.queues.get_mut(queue).and_then(|s| s.slot(delivery.id)) else {
            return;
        };
        if slot.attempt == delivery.attempt && slot.attachment != delivery.attachment {
            self.violations.leased_twice += 1;
        }
        // If the acked attempt arrives on another attachment, the check above has counted it. If it arrives on the same
        // attachment, or a newer attempt arrives, the message was redelivered after its ack.
        let is_after_ack = slot.acked_attempt != 0
            && (delivery.attempt > slot.acked_attempt
                || (delivery.attempt == slot.acked_attempt && delivery.attachment == slot.attachment));
        if is_after_ack && !slot.has_violation {
            slot.has_violation = true;
            self.violations.delivered_after_ack += 1;
        }
        if delivery.attempt >= slot.attempt {
            (slot.attempt, slot.attachment) = (delivery.attempt, delivery.attachment);
        }
    }

    /// Records a delivery to an AMQP consumer of `queue`.
    pub(crate) fn record_amqp_delivery(&mut self, queue: usize, delivery: AmqpDelivery) {
        let AmqpDelivery { id, is_redelivered, attachment } = delivery;
        if !self.count_delivery(queue, id) {
            return;
        }
        let Some(slot) = self.queues.get_mut(queue).and_then(|s| s.slot(id)) else { return };

        if !is_redelivered {
            self.violations.leased_twice += u64::from(slot.attempt == 1);
            slot.attempt = 1;
        }

        // Any other consumer may be seeing a delivery from before the ack, which a paused node has held back.
        let is_after_ack = slot
            .amqp_ack
            .is_some_and(|ack| attachment == ack.attachment || attachment > ack.newest_attachment);
        if is_after_ack && !slot.has_violation {
            slot.has_violation = true;
            self.violations.delivered_after_ack += 1;
        }
    }

    /// Records that the cluster has committed an ack of an AMQP consumer. It must not commit two for one message.
    pub(crate) fn record_amqp_ack(&mut self, queue: usize, id: MessageId, ack: AmqpAck) {
        let Some(slot) = self.queues.get_mut(queue).and_then(|s| s.slot(id)) else { return };

        if slot.amqp_ack.replace(ack).is_none() {
            self.counts.acked += 1;
        } else if !slot.has_violation {
            slot.has_violation = true;
            self.violations.delivered_after_ack += 1;
        }
    }

    /// Records a delivery to an MQTT subscriber. A message with QoS 2 must arrive only once.
    pub(crate) fn record_mqtt_delivery(&mut self, queue: usize, id: MessageId, is_exactly_once: bool) {
        let redelivered = self.counts.redelivered;
        self.count_delivery(queue, id);

        self.violations.delivered_after_ack +=
            u64::from(is_exactly_once && self.counts.redelivered > redelivered);
    }

    /// Counts a delivery, and ranks it if it is the first. Returns false if no publisher has sent the message.
    fn count_delivery(&mut self, queue: usize, id: MessageId) -> bool {
        self.counts.delivered += 1;
        let Some(message) = self.message(id) else {
            self.violations.corrupt += 1;
            return false;
        };
        let is_confirmed = message.state == State::Confirmed;

        let Some(queue) = self.queues.get_mut(queue) else { return false };
        let rank = queue.first_deliveries + 1;
        let Some(slot) = queue.slot(id) else { return false };

        if slot.rank == 0 {
            slot.rank = rank;
            queue.first_deliveries = rank;
            queue.confirmed_undelivered -= u64::from(is_confirmed);
        } else {
            self.counts.redelivered += 1;
        }
        true
    }

    /// Records that the cluster has committed the ack of this attempt.
    pub(crate) fn record_ack(&mut self, queue: usize, id: MessageId, attempt: u32) {
        let Some(slot) = self.queues.get_mut(queue).and_then(|s| s.slot(id)) else { return };
        if slot.acked_attempt == 0 {
            self.counts.acked += 1;
        }
        slot.acked_attempt = attempt;
        // A newer attempt was delivered before the ack was confirmed. The cluster must not do both.
        if slot.attempt > attempt && !slot.has_violation {
            slot.has_violation = true;
            self.violations.delivered_after_ack += 1;
        }
    }

    /// Sets how often the whole topic is read at the end: once through each node. The default is 1.
    pub(crate) fn expect_final_reads(&mut self, reads: usize) {
        self.final_reads = reads;
    }

    /// Records that a final read found this message at this offset.
    pub(crate) fn record_stored(&mut self, id: MessageId, offset: u64) {
        match self.message(id) {
            Some(message) => message.times_read_back = message.times_read_back.saturating_add(1),
            None => self.violations.corrupt += 1,
        }
        self.record_offset(id, offset);
    }

    /// Records that the final read found this message in the workers' target topic. The topic may be read several
    /// times.
    pub(crate) fn record_moved(&mut self, id: MessageId, offset: u64) {
        let Some(message) = self.message(id) else {
            self.violations.corrupt += 1;
            return;
        };
        if message.moved_offset_plus_one == 0 {
            message.moved_offset_plus_one = offset.saturating_add(1);
            self.counts.moved += 1;
        } else if message.moved_offset_plus_one != offset.saturating_add(1) && !message.is_moved_twice {
            message.is_moved_twice = true;
            self.violations.moved_twice += 1;
        }
    }

    /// Records a payload that no publisher sent.
    pub(crate) fn record_corruption(&mut self) {
        self.violations.corrupt += 1;
    }

    /// Returns the number of confirmed messages that are not delivered yet, summed over all queues.
    pub(crate) fn outstanding(&self) -> u64 {
        self.queues.iter().map(|s| s.confirmed_undelivered).sum()
    }

    /// Returns the counts so far.
    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Runs the final checks after the topic was read back. A confirmed message counts as lost if a final read missed it,
    /// if it was not delivered to every queue, or if the workers did not move it.
    ///
    /// `has_workers` is true if workers were to move all messages to a second topic, which was also read back.
    pub(crate) fn finish(&self, has_workers: bool) -> (Counts, Violations) {
        let mut violations = self.violations.clone();
        for message in self.messages.iter().flatten() {
            match message.state {
                State::Confirmed if usize::from(message.times_read_back) < self.final_reads => {
                    violations.lost_stored += 1
                }
                State::Confirmed if has_workers && message.moved_offset_plus_one == 0 => {
                    violations.lost_unmoved += 1
                }
                State::Refused if message.offset_plus_one + message.moved_offset_plus_one != 0 => {
                    violations.phantom += 1
                }
                _ => {}
            }
        }
        for queue in &self.queues {
            violations.lost_undelivered += queue.confirmed_undelivered;
            if queue.exclusive {
                violations.out_of_order += count_out_of_order(&self.messages, queue);
            }
        }
        (self.counts.clone(), violations)
    }

    fn message(&mut self, id: MessageId) -> Option<&mut Message> {
        let publisher = usize::try_from(id.publisher).ok()?;
        self.messages.get_mut(publisher)?.get_mut(usize::try_from(id.sequence).ok()?)
    }

    /// Records that a receipt, a delivery or a read showed the message at `offset`.
    fn record_offset(&mut self, id: MessageId, offset: u64) {
        let Some(message) = self.message(id) else { return };
        if message.offset_plus_one == 0 {
            message.offset_plus_one = offset.saturating_add(1);
        } else if message.offset_plus_one != offset.saturating_add(1) && !message.is_stored_twice {
            message.is_stored_twice = true;
            self.violations.stored_twice += 1;
        }
        let offset_max = OFFSETS_PER_MESSAGE * self.counts.sent + OFFSET_SLACK;
        let Some(index) = usize::try_from(offset).ok().filter(|_| offset < offset_max) else {
            self.violations.offset_clash += 1;
            return;
        };
        if index >= self.offsets.len() {
            self.offsets.resize(index + 1, None);
        }
        match self.offsets.get_mut(index) {
            Some(Some(other)) if *other != id => self.violations.offset_clash += 1,
            Some(slot) => *slot = Some(id),
            None => {}
        }
    }
}

impl Queue {
    fn slot(&mut self, id: MessageId) -> Option<&mut DeliveryState> {
        let slots = self.delivered.get_mut(usize::try_from(id.publisher).ok()?)?;
        let index = usize::try_from(id.sequence).ok()?;
        if index >= slots.len() {
            slots.resize(index + 1, DeliveryState::default());
        }
        slots.get_mut(index)
    }
}

/// Counts the confirmed messages that were first delivered after a later confirmed message of the same publisher.
///
/// Messages with an unknown outcome are ignored, because a publisher does not wait for a message that timed out.
fn count_out_of_order(messages: &[Vec<Message>], queue: &Queue) -> u64 {
    let mut count = 0;
    for (messages, delivered) in messages.iter().zip(&queue.delivered) {
        let confirmed =
            messages.iter().zip(delivered).filter(|(m, d)| m.state == State::Confirmed && d.rank > 0);
        let mut newest = 0;
        for (_, slot) in confirmed {
            if slot.rank < newest {
                count += 1;
            }
            newest = newest.max(slot.rank);
        }
    }
    count
}

#[cfg(test)]
#[path = "checker_tests.rs"]
mod tests;
