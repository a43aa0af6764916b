//! Backlog limits in the model. The backlog of a queue is its unsettled messages.

use crate::common::PAYLOAD_BYTES;
use crate::model::case::TOPICS;
use crate::model::queue::{Message, MessageState, ModelQueue};
use crate::model::vhost::{Model, static_name};
use quorate_machine::{DeathReason, PublishView};
use quorate_topology::WhenFull;
use quorate_types::Reason;
use std::collections::BTreeMap;

/// The bodies of the first and of the other messages of a publish. Both have the header `k=v`.
pub(crate) const BODIES: [&[u8]; 2] = [b"\x1a\x06\x0a\x01k\x12\x01v\x22\x08abcdefgh\x12\x06filler"; 2];
/// The stored size of every message.
pub(crate) const MESSAGE_BYTES: u64 = 30;

impl ModelQueue {
    /// Number of messages that count towards the limit.
    pub(crate) fn counted(&self) -> u64 {
        self.messages.iter().filter(|message| self.is_counted(message)).count() as u64
    }

    fn is_counted(&self, message: &Message) -> bool {
        let is_leased = matches!(message.state, MessageState::Leased { .. });
        message.state.is_unsettled() && !(is_leased && self.config.backlog.excludes_leased)
    }

    /// Whether the backlog would exceed the limit with `added` further messages of this size.
    pub(crate) fn exceeds_limit(&self, added: u64, size: u64) -> bool {
        let limit = self.config.backlog;
        let bytes: u64 = self
            .messages
            .iter()
            .filter(|message| self.is_counted(message))
            .filter_map(|message| message.size)
            .sum();

        limit.messages_max.is_some_and(|max| self.counted() + added > max)
            || limit.bytes_max.is_some_and(|max| bytes + added * size > max)
    }

    /// Whether a redrive must skip a message that has died for this reason, apart from the consumers.
    pub(crate) fn expires_into_topic(&self, reason: DeathReason) -> bool {
        self.config.dead_letter_topic.is_some()
            && (reason == DeathReason::Expired
                || (reason == DeathReason::BacklogFull && self.config.ttl.is_some()))
    }
}

impl Model {
    /// Refuses a publish that would exceed the limit of a queue that rejects publishes when it is full.
    pub(crate) fn check_backlogs(&self, publish: &PublishView<'_>) -> Result<(), Reason> {
        let name = static_name(&TOPICS, publish.topic);
        let mut added: BTreeMap<&str, u64> = BTreeMap::new();
        for run in publish.runs {
            for (queue, state) in &self.queues {
                let copies = self.expected_copies(state, name, run.routing_key);
                if copies > 0 {
                    *added.entry(queue).or_default() += copies * u64::from(run.count);
                }
            }
        }
        let full = |(queue, added): (&str, u64)| {
            let state = &self.queues[queue];
            let rejects = state.config.backlog.when_full == WhenFull::RejectPublish;
            rejects && state.exceeds_limit(state.pending_in_commit + added, PAYLOAD_BYTES.into())
        };
        if added.into_iter().any(full) { Err(Reason::BacklogFull) } else { Ok(()) }
    }

    /// Evicts the messages beyond the limits that exclude leased messages, or beyond the other limits.
    pub(crate) fn evict(&mut self, excludes_leased: bool) {
        for name in Vec::from_iter(self.queues.keys().copied()) {
            if self.queues[name].config.backlog.excludes_leased == excludes_leased {
                while self.evict_oldest(name) {}
            }
        }
    }

    /// Evicts the oldest message if the backlog exceeds its limit. Returns whether it did.
    fn evict_oldest(&mut self, name: &'static str) -> bool {
        let queue = &self.queues[name];
        let when_full = queue.config.backlog.when_full;
        if when_full == WhenFull::RejectPublish || !queue.exceeds_limit(0, 0) {
            return false;
        }
        let oldest = queue.messages.iter().position(|message| queue.is_counted(message)).unwrap();
        let message = &queue.messages[oldest];
        let attempts = match message.state {
            MessageState::Ready { attempts } | MessageState::Delayed { attempts, .. } => attempts,
            MessageState::Leased { attempt, .. } => attempt,
            other => panic!("{other:?} is settled"),
        };
        self.dead_letter_or_drop(name, oldest, attempts, DeathReason::BacklogFull);
        true
    }
}
