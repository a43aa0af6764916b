//! The moves of pending dead letters in the model, one message at a time.

use super::backlog::MESSAGE_BYTES;
use crate::model::queue::{Message, MessageState, ModelQueue};
use crate::model::requeue::ExpectedProvenance;
use crate::model::topics::StoredMessage;
use crate::model::vhost::Model;
use quorate_machine::{DeathReason, KeyHash, MessageOptions};
use quorate_topology::QueueKind;
use quorate_types::QueueId;

/// The final state of a message that a queue gave up on and does not keep.
pub(crate) fn dropped(reason: DeathReason) -> MessageState {
    if reason == DeathReason::Expired { MessageState::Expired } else { MessageState::Dropped }
}

impl ModelQueue {
    /// The number and position of the oldest pending dead letter.
    pub(crate) fn first_pending(&self) -> Option<(u64, usize)> {
        let pending =
            self.messages.iter().enumerate().filter_map(|(position, message)| match message.state {
                MessageState::Dead { number, is_pending: true, .. } => Some((number, position)),
                _ => None,
            });

        pending.min()
    }

    /// The options by which the queue orders a message.
    fn ordering_options(&self, message: &Message) -> MessageOptions {
        let is_key_ordered = self.config.kind == QueueKind::KeyOrdered;

        MessageOptions {
            key: if is_key_ordered { message.options.key } else { KeyHash::NONE },
            priority: message.options.priority.min(self.config.priority_max),
            ..MessageOptions::default()
        }
    }
}

impl Model {
    /// The oldest queue that has pending dead letters. It may be deleted.
    pub(crate) fn first_with_pending(&self) -> Option<QueueId> {
        let all = self.queues.values().chain(&self.deleted_queues);
        all.filter(|queue| queue.first_pending().is_some()).map(|queue| queue.id).min()
    }

    /// Moves or drops up to `count` pending dead letters of the oldest queue that has any.
    pub(crate) fn move_dead_letters(&mut self, count: u64) {
        let id = self.first_with_pending().unwrap();

        for _ in 0..count {
            let queue = self.any_queue(id).clone();
            let Some((_, position)) = queue.first_pending() else { break };

            let state = self.move_dead_letter(&queue, &queue.messages[position]);
            self.any_queue(id).messages[position].state = state;
        }

        self.deleted_queues.retain(|queue| queue.first_pending().is_some());
    }

    fn any_queue(&mut self, id: QueueId) -> &mut ModelQueue {
        let mut all = self.queues.values_mut().chain(&mut self.deleted_queues);
        all.find(|queue| queue.id == id).unwrap()
    }

    /// Returns the new state of the message in its queue.
    fn move_dead_letter(&mut self, queue: &ModelQueue, message: &Message) -> MessageState {
        let MessageState::Dead { attempts, reason, .. } = message.state else {
            panic!("not a dead letter: {message:?}")
        };

        let target = queue.config.dead_letter_topic.as_ref().unwrap().as_str();
        let Some((target_id, _)) = self.topics.get(target) else {
            return MessageState::Dropped;
        };
        let target_id = *target_id;

        let provenance = self.provenance_after_death(queue.name, message, attempts, reason);
        let original = self.message(message.topic, message.offset);
        let stored = StoredMessage {
            routing_key: queue
                .config
                .dead_letter_routing_key
                .as_ref()
                .map_or(original.routing_key.clone(), ToString::to_string),
            options: original.options.of_dead_letter(),
            at: self.now,
            timed: false,
            is_dead_letter: true,
            excluded: provenance.excluded_queues(),
        };
        let is_taken = self.would_store(target, &stored.routing_key, false, &stored.excluded);

        let offset = self.append(target, std::slice::from_ref(&stored)).unwrap().first_offset;
        let kept = self.keepers(target, &stored, &provenance);
        for &(keeper, attempts) in &kept {
            let messages = &mut self.queues.get_mut(keeper).unwrap().messages;
            let position = messages.len();

            messages.push(stored.to_message((target_id, offset), None, self.now));
            self.retain_dead_letter(keeper, position, attempts, DeathReason::MaxAttempts, false);
        }

        self.provenance.insert((target_id, offset), provenance);
        let size = message.size.filter(|_| queue.config.backlog.bytes_max.is_some()).unwrap_or(MESSAGE_BYTES);
        self.before_death.insert((target_id, offset), (queue.ordering_options(message), size));

        if is_taken || !kept.is_empty() { MessageState::DeadLettered } else { MessageState::Dropped }
    }

    /// For each route that forms a cycle with a delivery limit, the queue that keeps the message, and the attempts.
    fn keepers(
        &self,
        target: &str,
        message: &StoredMessage,
        provenance: &ExpectedProvenance,
    ) -> Vec<(&'static str, u32)> {
        let mut cycles = Vec::from_iter(message.excluded.iter().filter_map(|name| self.queues.get(name)));
        cycles.retain(|queue| self.selects(queue, target, &message.routing_key));
        cycles.sort_by_key(|queue| queue.id);

        let keepers = cycles.into_iter().filter_map(|queue| {
            let (limited, attempts) = provenance.limit_since(queue.name)?;
            Some((self.queues.get(limited).unwrap_or(queue).name, attempts))
        });
        keepers.collect()
    }

    fn provenance_after_death(
        &self,
        queue: &'static str,
        message: &Message,
        attempts: u32,
        reason: DeathReason,
    ) -> ExpectedProvenance {
        let key = (message.topic, message.offset);
        let mut provenance = self.provenance.get(&key).cloned().unwrap_or_else(|| ExpectedProvenance {
            topic: self.topic_name(message.topic).to_owned(),
            offset: message.offset,
            stored: self.timestamps[&key],
            deaths: Vec::new(),
            failure: None,
        });
        provenance.failure.clone_from(&message.failure);

        let same = provenance.deaths.iter().position(|(by, why, ..)| *by == queue && *why == reason);
        let earlier_count = same.map_or(0, |index| provenance.deaths.remove(index).3);
        provenance.deaths.insert(0, (queue, reason, attempts, earlier_count + 1));

        provenance
    }
}
