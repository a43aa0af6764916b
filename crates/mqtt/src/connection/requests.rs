//! The requests of a connection, from the arrival of their packets until their answers.
//!
//! Consecutive messages become one request, and the node starts a request without waiting for the answer to the one before. So
//! a client that sends many messages at once needs only one round of replication for them.

use crate::Request;
use crate::codec::Qos;
use quorate_types::mqtt::{Ack, Publish};
use std::collections::{BTreeSet, VecDeque};

/// Messages are added to a request until it has this many bytes.
const BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// These go ahead of the waiting requests, so that they neither split batches nor wait during a shortage.
    acks: Vec<Ack>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    waiting_publishes: usize,
    /// The identifiers of the messages with QoS 2 that have waited since `waiting` was last empty.
    waiting_ids: BTreeSet<u16>,
    /// The size of each started request that needs an answer, oldest first.
    started: VecDeque<usize>,
    started_bytes: usize,
    pub(super) is_blocked: bool,
}

#[derive(Debug)]
struct Waiting {
    work: Work,
    /// An estimate of the memory.
    bytes: usize,
}

#[derive(Debug)]
enum Work {
    Publish(Publish),
    Other(Request),
}

impl Requests {
    /// Adds any request other than a publish. `bytes` is the size of its packet.
    pub(super) fn push(&mut self, request: Request, bytes: usize) {
        let items = match &request {
            Request::Subscribe(subscriptions) => size_of_val(&subscriptions[..]),
            Request::Unsubscribe(filters) => size_of_val(&filters[..]),
            _ => 0,
        };

        self.enqueue(Work::Other(request), bytes + items);
    }

    /// `bytes` is the size of the packet.
    pub(super) fn push_publish(&mut self, mut publish: Publish, bytes: usize) {
        // A payload shares the memory of its socket read, which a held message would keep for a long time.
        if self.is_blocked {
            publish.message.payload = publish.message.payload.to_vec().into();
        }
        if publish.message.qos == Qos::ExactlyOnce {
            self.waiting_ids.insert(publish.packet_id);
        }

        let pairs = size_of_val(&publish.message.properties.user_properties[..]);
        self.waiting_publishes += 1;
        self.enqueue(Work::Publish(publish), bytes + pairs);
    }

    pub(super) fn push_ack(&mut self, ack: Ack) {
        match ack {
            // If the release overtook a repeated message, the session would store that message again.
            Ack::Released(id) if self.waiting_ids.contains(&id) => {
                self.push(Request::Acknowledge(vec![ack]), 0)
            }
            _ => self.acks.push(ack),
        }
    }

    fn enqueue(&mut self, work: Work, bytes: usize) {
        let bytes = bytes + size_of::<Waiting>();

        self.waiting_bytes += bytes;
        self.waiting.push_back(Waiting { work, bytes });
    }

    pub(super) fn start_next(&mut self, messages_max: usize) -> Option<Request> {
        if !self.acks.is_empty() {
            return Some(Request::Acknowledge(std::mem::take(&mut self.acks)));
        }
        if self.is_blocked && self.waiting.front()?.is_publish() {
            return None;
        }

        let Waiting { work, mut bytes } = self.waiting.pop_front()?;
        let request = match work {
            Work::Other(request) => request,
            Work::Publish(first) => Request::Publish(self.take_batch(first, messages_max, &mut bytes)),
        };

        self.waiting_bytes -= bytes;
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
            self.waiting_ids = BTreeSet::new();
        }
        if !matches!(request, Request::Acknowledge(_)) {
            self.started.push_back(bytes);
            self.started_bytes += bytes;
        }
        Some(request)
    }

    /// Removes the messages that directly follow `first`, and adds their size to `bytes`.
    fn take_batch(&mut self, first: Publish, messages_max: usize, bytes: &mut usize) -> Vec<Publish> {
        let mut batch = vec![first];

        while batch.len() < messages_max
            && self
                .waiting
                .front()
                .is_some_and(|next| next.is_publish() && *bytes + next.bytes <= BATCH_BYTES_MAX)
            && let Some(Waiting { work: Work::Publish(publish), bytes: size }) = self.waiting.pop_front()
        {
            batch.push(publish);
            *bytes += size;
        }

        self.waiting_publishes -= batch.len();
        batch
    }

    /// Records the answer to the oldest started request.
    pub(super) fn finish_oldest(&mut self) {
        debug_assert!(!self.started.is_empty(), "an answer has no request");
        self.started_bytes -= self.started.pop_front().unwrap_or(0);
    }

    /// Whether all started requests are answered.
    pub(super) fn are_answered(&self) -> bool {
        self.started.is_empty()
    }

    pub(super) fn has_waiting_publishes(&self) -> bool {
        self.waiting_publishes > 0
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes + size_of_val(&self.acks[..])
    }

    pub(super) fn unanswered_bytes(&self) -> usize {
        self.waiting_bytes() + self.started_bytes
    }
}

impl Waiting {
    fn is_publish(&self) -> bool {
        matches!(self.work, Work::Publish(_))
    }
}
