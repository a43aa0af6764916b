//! The model's part of dead letters: each is a message of its own, with a number.

use crate::common;
use crate::model::backlog::MESSAGE_BYTES;
use crate::model::pair::{SUBSCRIPTIONS, TOPICS};
use crate::model::queue::{Message, Place, Queue};
use crate::model::returns::longest_backoff;
use crate::model::shard::{Model, known};
use quorate_machine::{Answer, DeadLetterRange, DeathReason, PublishView, SubscriptionKind, WhenFull};
use quorate_types::Reason;
use std::collections::BTreeSet;

/// What a failed message waits at least when there is no room for it among the dead letters.
const RETRY_DELAY_MIN_MS: u64 = 60_000;

impl Queue {
    fn has_room_for_dead_letter(&self) -> bool {
        let dead = self.messages.iter().filter(|m| m.place.is_dead()).count() as u64;
        let limits = self.config.dead_letters;
        dead < limits.messages_max && dead * MESSAGE_BYTES < limits.bytes_max
    }

    /// Dead letters in a range, with their positions, in the order of their numbers.
    fn dead_letters(&self, range: &DeadLetterRange) -> Vec<(u64, usize)> {
        let number = |(position, m): (usize, &Message)| match m.place {
            Place::Dead { number, .. } => Some((number, position)),
            _ => None,
        };
        let mut letters: Vec<(u64, usize)> = self.messages.iter().enumerate().filter_map(number).collect();
        letters.retain(|(number, _)| (range.first..=range.last).contains(number));
        letters.sort_unstable();
        letters
    }
}

impl Model {
    /// Whether a message is certain to be kept in a topic, or where that passes it on to: headers are compared later.
    pub(crate) fn would_store(
        &self,
        target: &str,
        subject: &str,
        has_key: bool,
        barred: &BTreeSet<&'static str>,
    ) -> bool {
        let reached = self.reached(known(&TOPICS, target), subject);
        let selects = |queue: &Queue, topic: &str| {
            let mut filters = queue.bindings.keys().filter(|(t, _)| *t == topic).map(|(_, filter)| *filter);
            filters.any(|filter| !filter.contains('{') && common::selector(filter).filter.matches(subject))
        };
        let selected =
            |topic: &str| self.queues.values().any(|q| !barred.contains(q.name) && selects(q, topic));
        let compacted = |topic: &str| has_key && self.compacted.contains(topic);
        reached.iter().any(|topic| self.retained.contains(topic) || selected(topic) || compacted(topic))
    }

    /// A message stays in its subscription as a dead letter, if there is room.
    pub(crate) fn bury(&mut self, queue: &'static str, position: usize, attempts: u32, reason: DeathReason) {
        let state = self.queues.get_mut(queue).unwrap();
        let failed = matches!(reason, DeathReason::Rejected | DeathReason::MaxAttempts);
        let keeps = state.config.dead_letters.messages_max > 0;
        if state.has_room_for_dead_letter() || (keeps && !failed) {
            return self.keep_dead(queue, position, attempts, reason);
        }
        if keeps {
            let keyed = state.config.kind == SubscriptionKind::KeyShared;
            let due = self.now + longest_backoff(&state.config).max(RETRY_DELAY_MIN_MS);
            if keyed && state.messages[position].options.key.is_some() {
                self.returned.push((queue, position));
            }
            return self.put(queue, position, Place::Delayed { attempts, due });
        }
        let place = if reason == DeathReason::Expired { Place::Expired } else { Place::Dropped };
        self.put(queue, position, place);
    }

    pub(crate) fn keep_dead(
        &mut self,
        queue: &'static str,
        position: usize,
        attempts: u32,
        reason: DeathReason,
    ) {
        let state = self.queues.get_mut(queue).unwrap();
        let number = state.next_dead_letter;
        state.next_dead_letter += 1;
        self.put(queue, position, Place::Dead { number, attempts, reason, died: self.now });
    }

    /// Refuses a publish for a queue that dead-letters expired or overflowing messages and has no room for them.
    pub(crate) fn check_dead_letter_limits(&self, publish: &PublishView<'_>) -> Result<(), Reason> {
        let refuses = |queue: &&Queue| {
            let config = &queue.config;
            (config.dead_letter_expired || config.backlog.when_full == WhenFull::DeadLetterOldest)
                && config.dead_letters.messages_max > 0
                && !queue.has_room_for_dead_letter()
        };
        for run in publish.runs {
            for topic in self.reached(known(&TOPICS, publish.topic), run.subject) {
                if self.queues.values().filter(refuses).any(|queue| queue.selects(topic, run.subject)) {
                    return Err(Reason::BacklogFull);
                }
            }
        }
        Ok(())
    }

    /// Dead letters whose time is over.
    pub(crate) fn end_dead_letters(&mut self, queue: &'static str) {
        let queue = self.queues.get_mut(queue).unwrap();
        let age = queue.dead_letter_age();
        for message in &mut queue.messages {
            if matches!(message.place, Place::Dead { died, .. } if died + age <= self.now) {
                message.place = Place::Dropped;
            }
        }
    }

    pub(crate) fn redrive(&mut self, name: &str, ranges: &[DeadLetterRange]) -> Result<Answer, Reason> {
        let name = known(&SUBSCRIPTIONS, name);
        self.queue(name)?;
        check(ranges)?;
        let mut messages = 0;
        for range in ranges {
            for (number, position) in self.queues[name].dead_letters(range) {
                let queue = &self.queues[name];
                let message = queue.messages[position].clone();
                let topic =
                    self.topics.iter().find(|(_, (id, _))| *id == message.topic).map(|(name, _)| *name);
                let coming = topic.and_then(|topic| queue.cursors.get(topic));
                if coming.is_some_and(|cursor| *cursor <= message.offset) {
                    continue;
                }
                if queue.is_too_much(queue.unsettled() + 1) {
                    let last = range.last.min(queue.next_dead_letter - 1);
                    let left = Some(DeadLetterRange { first: number, last }).filter(|_| messages > 0);
                    return left.map_or(Err(Reason::BacklogFull), |left| {
                        Ok(Answer::DeadLetters { messages, left: Some(left) })
                    });
                }
                messages += 1;
                let queue = self.queue(name)?;
                queue.messages[position].place = Place::Vacant;
                queue.messages.push(Message { place: Place::Ready { attempts: 0 }, expires: 0, ..message });
            }
        }
        Ok(Answer::DeadLetters { messages, left: None })
    }

    /// What waits in a queue returns to the queue that gave it up, one message after the other.
    pub(crate) fn redrive_to_origin(
        &mut self,
        name: &str,
        ranges: &[DeadLetterRange],
    ) -> Result<Answer, Reason> {
        let name = known(&SUBSCRIPTIONS, name);
        self.queue(name)?;
        check(ranges)?;
        let (mut messages, end) = (0, self.queues[name].messages.len() as u64);
        for DeadLetterRange { first, last } in ranges {
            for position in (0..end).filter(|position| (*first..=*last).contains(position)) {
                let message = self.queues[name].messages[usize::try_from(position).unwrap()].clone();
                let waits = matches!(message.place, Place::Ready { .. } | Place::Delayed { .. });
                let letter = self.letters.get(&(message.topic, message.offset));
                let origin = letter.and_then(|letter| letter.deaths.first()).map(|(by, ..)| *by);
                let there = |queue: &&'static str| *queue != name && self.queues.contains_key(queue);
                let Some(origin) = origin.filter(|queue| waits && there(queue)) else { continue };
                let target = &self.queues[origin];
                if target.is_too_much(target.unsettled() + 1) {
                    let left = DeadLetterRange { first: position, last: (*last).min(end - 1) };
                    let done = Answer::DeadLetters { messages, left: Some(left) };
                    return if messages > 0 { Ok(done) } else { Err(Reason::BacklogFull) };
                }
                messages += 1;
                self.put(name, usize::try_from(position).unwrap(), Place::Purged);
                let message = Message { place: Place::Ready { attempts: 0 }, expires: 0, ..message };
                self.queue(origin)?.messages.push(message);
            }
        }
        Ok(Answer::DeadLetters { messages, left: None })
    }

    pub(crate) fn discard(&mut self, name: &str, ranges: &[DeadLetterRange]) -> Result<Answer, Reason> {
        let queue = self.queue(name)?;
        check(ranges)?;
        let letters: Vec<_> = ranges.iter().flat_map(|range| queue.dead_letters(range)).collect();
        letters.iter().for_each(|(_, position)| queue.messages[*position].place = Place::Purged);
        Ok(Answer::DeadLetters { messages: letters.len() as u64, left: None })
    }
}

impl Queue {
    pub(crate) fn dead_letter_age(&self) -> u64 {
        u64::try_from(self.config.dead_letters.age.as_millis()).unwrap()
    }
}

fn check(ranges: &[DeadLetterRange]) -> Result<(), Reason> {
    let in_order = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    let right = in_order && ranges.iter().all(|range| range.first <= range.last);
    if right { Ok(()) } else { Err(Reason::InvalidArgument) }
}
