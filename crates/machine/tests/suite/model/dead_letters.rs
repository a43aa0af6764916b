//! Dead letters in the model. Each is a single message with a number that is unique in its queue.

use crate::model::backlog::MESSAGE_BYTES;
use crate::model::case::{QUEUES, TOPICS};
use crate::model::queue::{Message, MessageState, ModelQueue};
use crate::model::vhost::{Model, static_name};
use quorate_machine::{Answer, DeadLetterRange, DeathReason};
use quorate_types::Reason;
use std::collections::BTreeSet;

impl ModelQueue {
    fn was_consumed(&self) -> bool {
        self.attach_count > 0 || self.pulled > self.expired
    }

    fn only_collects_dead_letters(&self) -> bool {
        !self.was_consumed() && !self.was_published_to && self.config.dead_letter_topic.is_none()
    }

    /// The position of the oldest kept dead letter, if the newer ones alone reach a limit.
    pub(crate) fn excess_dead_letter(&self) -> Option<usize> {
        let limits = self.config.dead_letters;
        let mut kept = self.dead_letters(&DeadLetterRange { first: 0, last: u64::MAX });
        kept.retain(|(_, position)| !self.messages[*position].state.is_pending());

        let newer = (kept.len() as u64).checked_sub(1)?;
        let is_full = newer >= limits.messages_max || newer * MESSAGE_BYTES >= limits.bytes_max;
        is_full.then(|| kept[0].1)
    }

    /// The (number, position) of each dead letter in a range, ordered by number.
    fn dead_letters(&self, range: &DeadLetterRange) -> Vec<(u64, usize)> {
        let number = |(position, m): (usize, &Message)| match m.state {
            MessageState::Dead { number, .. } => Some((number, position)),
            _ => None,
        };
        let mut letters: Vec<(u64, usize)> = self.messages.iter().enumerate().filter_map(number).collect();
        letters.retain(|(number, _)| (range.first..=range.last).contains(number));
        letters.sort_unstable();
        letters
    }
}

impl Model {
    /// Whether the topic, or a topic that it forwards to, retains a message.
    pub(crate) fn would_store(
        &self,
        target: &str,
        routing_key: &str,
        has_key: bool,
        excluded: &BTreeSet<&'static str>,
    ) -> bool {
        let reached = self.reached(static_name(&TOPICS, target), routing_key);

        let selected = |topic: &str| {
            self.queues.values().any(|q| !excluded.contains(q.name) && self.selects(q, topic, routing_key))
        };
        let compacted = |topic: &str| has_key && self.compacted.contains(topic);
        reached.iter().any(|topic| self.retained.contains(topic) || selected(topic) || compacted(topic))
    }

    pub(crate) fn retain_dead_letter(
        &mut self,
        queue: &'static str,
        position: usize,
        attempts: u32,
        reason: DeathReason,
        is_pending: bool,
    ) {
        let state = self.queues.get_mut(queue).unwrap();
        let number = state.next_dead_letter;
        state.next_dead_letter += 1;
        state.messages[position].failure = None;
        self.set_state(
            queue,
            position,
            MessageState::Dead { number, attempts, reason, dead_lettered_at: self.now, is_pending },
        );
    }

    /// Drops the kept dead letters that have reached their maximum age. Then enforces the size limits.
    pub(crate) fn expire_dead_letters(&mut self, queue: &'static str) {
        let queue = self.queues.get_mut(queue).unwrap();
        let age = queue.dead_letter_age();
        for message in &mut queue.messages {
            if matches!(message.state, MessageState::Dead { is_pending: false, dead_lettered_at, .. } if dead_lettered_at + age <= self.now)
            {
                message.state = MessageState::Dropped;
            }
        }

        while let Some(position) = queue.excess_dead_letter() {
            queue.messages[position].state = MessageState::Dropped;
        }
    }

    fn would_strand(&self, name: &str, reason: DeathReason) -> bool {
        self.queues[name].expires_into_topic(reason)
            && self.consumers.values().all(|consumer| consumer.queue != name)
    }

    pub(crate) fn redrive(&mut self, name: &str, ranges: &[DeadLetterRange]) -> Result<Answer, Reason> {
        let name = static_name(&QUEUES, name);
        self.queue_mut(name)?;
        check_ranges(ranges)?;
        let mut messages = 0;
        for range in ranges {
            for (number, position) in self.queues[name].dead_letters(range) {
                let queue = &self.queues[name];
                let message = queue.messages[position].clone();
                if let MessageState::Dead { reason, is_pending: true, .. } = message.state
                    && self.would_strand(name, reason)
                {
                    continue;
                }

                let size = message.size.unwrap_or(MESSAGE_BYTES);
                let backfill_cursor = queue.cursors.get(self.backfill_name(message.topic));
                if backfill_cursor.is_some_and(|cursor| *cursor <= message.offset) {
                    continue;
                }
                if queue.exceeds_limit(1, size) {
                    let last = range.last.min(queue.next_dead_letter - 1);
                    let left = (messages > 0).then_some(DeadLetterRange { first: number, last });
                    return left.map_or(Err(Reason::BacklogFull), |left| {
                        Ok(Answer::DeadLetters { messages, remaining: Some(left) })
                    });
                }
                messages += 1;
                let queue = self.queue_mut(name)?;
                let MessageState::Dead { reason, .. } = queue.messages[position].state else {
                    unreachable!()
                };
                queue.messages[position].state = MessageState::Vacant;
                queue.messages.push(Message {
                    state: MessageState::Ready { attempts: 0 },
                    expires: 0,
                    revocations: 0,
                    size: Some(size),
                    redriven: Some(reason),
                    ..message
                });
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// Moves ready and delayed messages back to the queue that dead-lettered them, one at a time.
    pub(crate) fn redrive_to_origin(
        &mut self,
        name: &str,
        ranges: &[DeadLetterRange],
    ) -> Result<Answer, Reason> {
        let name = static_name(&QUEUES, name);
        self.queue_mut(name)?;
        check_ranges(ranges)?;
        let (mut messages, end) = (0, self.queues[name].messages.len() as u64);
        for DeadLetterRange { first, last } in ranges {
            for position in (0..end).filter(|position| (*first..=*last).contains(position)) {
                let message = self.queues[name].messages[usize::try_from(position).unwrap()].clone();
                let waits =
                    matches!(message.state, MessageState::Ready { .. } | MessageState::Delayed { .. });
                let letter = self.provenance.get(&(message.topic, message.offset));
                let origin = letter.and_then(|letter| letter.deaths.first()).map(|(by, ..)| *by);
                let redriven = letter.and_then(|letter| letter.deaths.first()).map(|(_, reason, ..)| *reason);
                let is_other_existing =
                    |queue: &&'static str| *queue != name && self.queues.contains_key(queue);
                let Some(origin) = origin.filter(|queue| waits && is_other_existing(queue)) else { continue };
                if self.would_strand(origin, redriven.unwrap()) {
                    continue;
                }
                let (options, size) = self.before_death[&(message.topic, message.offset)];
                let target = &self.queues[origin];
                if target.exceeds_limit(1, size) {
                    let left = DeadLetterRange { first: position, last: (*last).min(end - 1) };
                    let done = Answer::DeadLetters { messages, remaining: Some(left) };
                    return if messages > 0 { Ok(done) } else { Err(Reason::BacklogFull) };
                }
                messages += 1;
                self.set_state(name, usize::try_from(position).unwrap(), MessageState::Purged);
                let message = Message {
                    state: MessageState::Ready { attempts: 0 },
                    expires: 0,
                    revocations: 0,
                    size: Some(size),
                    redriven,
                    options,
                    ..message
                };
                self.queue_mut(origin)?.messages.push(message);
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    /// Deletes the ready and delayed messages that have failed in another queue.
    pub(crate) fn discard_queued(
        &mut self,
        name: &str,
        ranges: &[DeadLetterRange],
    ) -> Result<Answer, Reason> {
        let name = static_name(&QUEUES, name);
        self.queue_mut(name)?;
        check_ranges(ranges)?;
        let mut messages = 0;
        for position in 0..self.queues[name].messages.len() {
            let message = &self.queues[name].messages[position];
            let is_selected =
                ranges.iter().any(|range| (range.first..=range.last).contains(&(position as u64)));
            let waits = matches!(message.state, MessageState::Ready { .. } | MessageState::Delayed { .. });
            let letter = self.provenance.get(&(message.topic, message.offset));
            let has_failed =
                letter.and_then(|letter| letter.deaths.first()).is_some_and(|(origin, reason, ..)| {
                    let is_last_stop = self.queues[name].only_collects_dead_letters();
                    let was_missed =
                        self.queues.get(origin).is_some_and(|origin| origin.was_consumed() || is_last_stop);
                    *origin != name && (*reason != DeathReason::Expired || was_missed)
                });
            if is_selected && waits && has_failed {
                messages += 1;
                self.set_state(name, position, MessageState::Purged);
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }

    pub(crate) fn discard(&mut self, name: &str, ranges: &[DeadLetterRange]) -> Result<Answer, Reason> {
        let queue = self.queue_mut(name)?;
        check_ranges(ranges)?;
        let letters: Vec<_> = ranges.iter().flat_map(|range| queue.dead_letters(range)).collect();
        letters.iter().for_each(|(_, position)| queue.messages[*position].state = MessageState::Purged);
        Ok(Answer::DeadLetters { messages: letters.len() as u64, remaining: None })
    }
}

impl ModelQueue {
    pub(crate) fn dead_letter_age(&self) -> u64 {
        u64::try_from(self.config.dead_letters.age.as_millis()).unwrap()
    }
}

fn check_ranges(ranges: &[DeadLetterRange]) -> Result<(), Reason> {
    let in_order = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    let valid = in_order && ranges.iter().all(|range| range.first <= range.last);
    if valid { Ok(()) } else { Err(Reason::InvalidArgument) }
}
