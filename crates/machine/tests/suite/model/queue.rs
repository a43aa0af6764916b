//! A queue in the model: a list of messages, indexed by position, each with its state.

use crate::common;
use crate::model::copies::{Copies, Location};
use crate::model::topics::StoredMessage;
use quorate_machine::{DeathReason, MessageOptions};
use quorate_topology::{QueueConfig, QueueKind};
use quorate_types::{ConsumerId, FailureText, QueueId, TopicId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageState {
    Ready {
        attempts: u32,
    },
    Leased {
        consumer: ConsumerId,
        attempt: u32,
        nth: u64,
        /// When the lease was granted or extended. `None` if it never expires.
        since: Option<u64>,
    },
    Delayed {
        attempts: u32,
        due: u64,
    },
    /// Kept as a dead letter with this number.
    Dead {
        number: u64,
        attempts: u32,
        reason: DeathReason,
        dead_lettered_at: u64,
        /// The leader has yet to move it to the dead-letter topic.
        is_pending: bool,
    },
    /// No message has this position: it was redriven, or a deleted queue used the position.
    Vacant,
    Acked,
    Expired,
    DeadLettered,
    Dropped,
    Purged,
}

impl MessageState {
    pub(crate) fn is_unsettled(self) -> bool {
        matches!(self, Self::Ready { .. } | Self::Leased { .. } | Self::Delayed { .. })
    }

    pub(crate) fn is_dead(self) -> bool {
        matches!(self, Self::Dead { .. })
    }

    pub(crate) fn is_pending(self) -> bool {
        matches!(self, Self::Dead { is_pending: true, .. })
    }

    /// Whether the queue still has the message.
    pub(crate) fn is_present(self) -> bool {
        self.is_unsettled() || self.is_dead()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) state: MessageState,
    pub(crate) options: MessageOptions,
    /// Expiry time in milliseconds, or 0 for never.
    pub(crate) expires: u64,
    /// Deliveries that were revoked for key order, and so are not attempts.
    pub(crate) revocations: u32,
    /// Why the message was a dead letter, if it was redriven.
    pub(crate) redriven: Option<DeathReason>,
    /// For a dead letter, the text of the settlement that dead-lettered it.
    pub(crate) failure: Option<FailureText>,
    /// The size that counts towards a limit in bytes. The model has no leader that measures replayed messages.
    pub(crate) size: Option<u64>,
}

impl Message {
    pub(crate) fn vacant() -> Self {
        Self {
            topic: TopicId::new(0),
            offset: 0,
            state: MessageState::Vacant,
            options: MessageOptions::default(),
            expires: 0,
            revocations: 0,
            redriven: None,
            failure: None,
            size: Some(common::PAYLOAD_BYTES.into()),
        }
    }
}

/// A removed binding, and the offsets that it still selects.
#[derive(Clone, Debug)]
pub(crate) struct RemovedBinding {
    pub(crate) topic: &'static str,
    pub(crate) filter: &'static str,
    pub(crate) offsets: std::ops::Range<u64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelQueue {
    pub(crate) name: &'static str,
    pub(crate) config: QueueConfig,
    pub(crate) messages: Vec<Message>,
    /// The first offset that each (topic, filter) binding selects.
    pub(crate) bindings: BTreeMap<(&'static str, &'static str), u64>,
    /// Bindings that were removed ahead of a backfill's cursor.
    pub(crate) removed_bindings: Vec<RemovedBinding>,
    /// The next offset to backfill for each topic that is being backfilled.
    pub(crate) cursors: BTreeMap<&'static str, u64>,
    pub(crate) copies: Copies,
    /// Number of ready messages that consumers took during this entry, to make room in a full queue. The model learns of the
    /// grants only at the end of the entry.
    pub(crate) granted_early: u64,
    /// The number of the next dead letter.
    pub(crate) next_dead_letter: u64,
    pub(crate) id: QueueId,
    pub(crate) attach_count: u64,
    /// Whether a message other than a dead letter has arrived without a backfill.
    pub(crate) was_published_to: bool,
    /// Number of messages that passive consumers have acked or rejected.
    pub(crate) pulled: u64,
    /// Number of messages whose time to live has ended.
    pub(crate) expired: u64,
    pub(crate) is_paused: bool,
    /// When the queue was last created, renewed or pulled from, or a consumer left it.
    pub(crate) last_used: u64,
    /// Whether a consumer that was not passive has ever left.
    pub(crate) has_lost_consumer: bool,
    /// Whether the last consumer has left with its node.
    pub(crate) awaits_consumer: bool,
}

impl ModelQueue {
    pub(crate) fn expires_after(&self) -> Option<Duration> {
        let lifetime = self.config.lifetime;
        let grace = (self.awaits_consumer && lifetime.delete_when_unused).then_some(Duration::from_secs(300));
        lifetime.expires_after.into_iter().chain(grace).min()
    }
}

impl ModelQueue {
    /// The sort key of a position in the order of delivery: highest priority first, then lowest position.
    pub(crate) fn rank(&self, at: usize) -> (Reverse<u8>, u64) {
        let priority = self.messages[at].options.priority.min(self.config.priority_max);
        (Reverse(priority), at as u64)
    }

    /// Whether an earlier message waits for its backoff, in a queue with one active consumer.
    pub(crate) fn is_held_back(&self, at: usize) -> bool {
        let waits = |other: &usize| {
            matches!(self.messages[*other].state, MessageState::Delayed { attempts: 1.., .. })
        };
        self.config.kind.has_single_active_consumer()
            && (0..self.messages.len()).filter(waits).any(|other| self.rank(other) < self.rank(at))
    }

    /// Number of ready messages.
    pub(crate) fn ready(&self) -> u64 {
        self.messages.iter().filter(|message| matches!(message.state, MessageState::Ready { .. })).count()
            as u64
    }

    pub(crate) fn needs_options(&self) -> bool {
        self.config.priority_max > 0 || self.config.kind == QueueKind::KeyOrdered
    }

    /// Whether the message would form a dead-letter cycle, or would be a second copy.
    pub(crate) fn skips(&self, topic: &'static str, offset: u64, message: &StoredMessage) -> bool {
        message.excluded.contains(self.name) || self.copies.skipped.contains(&Location { topic, offset })
    }

    pub(crate) fn wants(&self, topic: &'static str, offset: u64, message: &StoredMessage) -> bool {
        if self.skips(topic, offset, message) {
            return false;
        }
        self.filters_at(topic, offset).any(|filter| matches(filter, &message.routing_key))
    }

    /// The filters that apply to an offset.
    pub(crate) fn filters_at(&self, topic: &str, offset: u64) -> impl Iterator<Item = &'static str> {
        let current = self.bindings.iter().filter(move |((t, _), from)| *t == topic && **from <= offset);
        let removed =
            self.removed_bindings.iter().filter(move |b| b.topic == topic && b.offsets.contains(&offset));

        current.map(|((_, filter), _)| *filter).chain(removed.map(|binding| binding.filter))
    }

    /// Removes a binding from a topic whose next offset is `end`. Returns whether it existed.
    pub(crate) fn unbind(&mut self, topic: &'static str, filter: &'static str, end: u64) -> bool {
        let Some(from) = self.bindings.remove(&(topic, filter)) else { return false };

        if self.cursors.contains_key(topic) {
            self.removed_bindings.push(RemovedBinding { topic, filter, offsets: from..end });
        }
        true
    }

    /// Starts a backfill at `from`, or moves a running one back there.
    pub(crate) fn rewind(&mut self, topic: &'static str, from: u64) {
        let passed = self.cursors.get(topic).copied().unwrap_or(u64::MAX);

        for binding in self.removed_bindings.iter_mut().filter(|binding| binding.topic == topic) {
            binding.offsets.start = binding.offsets.start.max(passed);
        }
        self.copies.start_replay(topic, passed);
        self.cursors.insert(topic, from.min(passed));
    }

    /// Moves the backfill of a deleted topic to another name, because a new topic can take the old one.
    pub(crate) fn rename_topic(&mut self, old: &'static str, new: &'static str) {
        for binding in self.removed_bindings.iter_mut().filter(|binding| binding.topic == old) {
            binding.topic = new;
        }
        if let Some(cursor) = self.cursors.remove(old) {
            self.cursors.insert(new, cursor);
        }
        self.copies.rename_topic(old, new);
    }

    /// Whether a binding selects the routing key.
    pub(crate) fn selects(&self, topic: &str, routing_key: &str) -> bool {
        let mut filters = self.bindings.keys().filter(|(t, _)| *t == topic).map(|(_, filter)| *filter);
        filters.any(|filter| matches(filter, routing_key))
    }

    /// Advances the backfill cursor by one message, and routes that message if it is selected.
    pub(crate) fn advance_cursor(
        &mut self,
        id: TopicId,
        topic: &'static str,
        message: &StoredMessage,
        now: u64,
    ) {
        let offset = self.cursors[topic];
        if self.wants(topic, offset, message) {
            let mut copy = message.to_message((id, offset), self.config.ttl, now);
            copy.size = None;
            let death = |m: &Message| match m.state {
                MessageState::Dead { number, reason, .. } if (m.topic, m.offset) == (id, offset) => {
                    Some((number, reason))
                }
                _ => None,
            };
            let first_death = self.messages.iter().filter_map(death).min_by_key(|(number, _)| *number);
            if let Some((_, reason)) = first_death.filter(|_| copy.expires > 0) {
                (copy.expires, copy.redriven) = (0, Some(reason));
            }

            let same = |m: &&mut Message| death(m).is_some();
            self.messages.iter_mut().filter(same).for_each(|m| m.state = MessageState::Purged);
            self.messages.push(copy);
            self.copies.skip_alternatives(Location { topic, offset });
        }
        self.cursors.insert(topic, offset + 1);
    }
}

impl StoredMessage {
    /// The message as it enters a queue.
    pub(crate) fn to_message(
        &self,
        (topic, offset): (TopicId, u64),
        ttl: Option<Duration>,
        now: u64,
    ) -> Message {
        let ttl = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap());
        let MessageOptions { ttl_ms, deliver_at, delay_ms, .. } = self.options;
        let due = deliver_at.get().max(self.at + delay_ms);
        let own_start = if delay_ms == 0 && deliver_at.get() > 0 { deliver_at.get() } else { due };
        let ends = [(ttl_ms > 0).then_some(own_start + ttl_ms), ttl.map(|ttl| due + ttl)];
        let state = if due > now {
            MessageState::Delayed { attempts: 0, due }
        } else {
            MessageState::Ready { attempts: 0 }
        };
        let expires = ends.into_iter().flatten().min().unwrap_or(0);
        Message { topic, offset, state, options: self.options, expires, ..Message::vacant() }
    }
}

/// Whether key order allows a grant: no earlier message with the same key is ready or in backoff, and no other consumer
/// holds the key.
pub(crate) fn is_grantable_by_key(messages: &[Message], at: usize, id: ConsumerId) -> bool {
    let key = messages[at].options.key;
    let mut others = messages.iter().enumerate().filter(|(other, m)| *other != at && m.options.key == key);
    !key.is_some()
        || others.all(|(other, m)| match m.state {
            MessageState::Leased { consumer, .. } => consumer == id,
            MessageState::Ready { .. } | MessageState::Delayed { attempts: 1.., .. } => other > at,
            _ => true,
        })
}

pub(crate) fn check_key(messages: &[Message], at: usize, id: ConsumerId) {
    assert!(
        is_grantable_by_key(messages, at, id),
        "position {at} was granted out of key order, or another consumer holds its key"
    );
}

pub(crate) fn is_held(message: &Message, by: ConsumerId, in_attempt: u32) -> bool {
    matches!(message.state, MessageState::Leased { consumer, attempt, .. } if consumer == by && attempt == in_attempt)
}

/// All messages of the model have the same header.
fn matches(selector: &str, routing_key: &str) -> bool {
    common::selector(selector).matches(routing_key, &common::headers(Some(("k", "v"))))
}
