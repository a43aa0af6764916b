//! Seeks in the model. A seek moves a queue to another offset.

use crate::model::queue::{Message, MessageState};
use crate::model::vhost::Model;
use quorate_machine::{Answer, Start};
use quorate_types::{Reason, TopicId};

impl Model {
    /// Topics that are bound to a queue, in the order in which they were created.
    fn bound_topics(&self, name: &str) -> Vec<(TopicId, &'static str)> {
        let queue = &self.queues[name];
        let bound = |topic: &&'static str| queue.bindings.keys().any(|(t, _)| t == topic);
        let topics =
            self.topics.iter().filter(|(topic, _)| bound(topic)).map(|(topic, (id, _))| (*id, *topic));
        let mut topics: Vec<_> = topics.collect();
        topics.sort_unstable();
        topics
    }

    pub(crate) fn seek(&mut self, name: &'static str, to: Start) -> Result<Answer, Reason> {
        self.queue_mut(name)?;
        let topics = self.bound_topics(name);
        if matches!(to, Start::Offset(_)) && topics.len() != 1 {
            return Err(Reason::InvalidArgument);
        }

        let mut starts = Vec::new();
        for (id, topic) in &topics {
            let next = self.topics[topic].1.len() as u64;
            starts.push(match to {
                Start::Latest => next,
                Start::Offset(offset) if offset > next => {
                    return Err(Reason::OffsetOutOfRange);
                }
                Start::Offset(offset) => offset,
                Start::Time(time) => {
                    let late = |offset: &u64| {
                        let place = (*id, *offset);
                        !self.unretained.contains(&place) && self.timestamps[&place] >= time.get()
                    };
                    (0..next).find(late).unwrap_or(next)
                }
            });
        }
        let mut messages = self.dead_letter_redriven(name);
        let queue = self.queue_mut(name)?;
        for message in queue.messages.iter_mut().filter(|m| m.state.is_unsettled()) {
            message.state = MessageState::Purged;
            messages += 1;
        }
        queue.cursors.clear();
        queue.removed_bindings.clear();
        for ((_, topic), start) in topics.into_iter().zip(starts) {
            let queue = self.queue_mut(name)?;
            let bindings = queue.bindings.iter_mut().filter(|((t, _), _)| *t == topic);
            bindings.for_each(|(_, from)| *from = start);
            queue.rewind(topic, start);
            self.backfill(name, topic);
        }
        Ok(Answer::Purged { messages })
    }

    /// Turns the redriven messages into dead letters.
    /// Ready messages are first, then delayed, then leased. Returns their number.
    fn dead_letter_redriven(&mut self, name: &'static str) -> u64 {
        let queue = &self.queues[name];
        let redriven = |(position, message): (usize, &Message)| {
            let reason = message.redriven?;
            let (rank, attempts) = match message.state {
                MessageState::Ready { attempts } => (0, attempts),
                MessageState::Delayed { attempts, .. } => (1, attempts),
                MessageState::Leased { attempt, .. } => (2, attempt),
                _ => return None,
            };
            let is_kept = queue.config.dead_letters.messages_max > 0;
            is_kept.then_some((rank, position, attempts, reason))
        };
        let mut redriven: Vec<_> = queue.messages.iter().enumerate().filter_map(redriven).collect();
        redriven.sort_by_key(|(rank, ..)| *rank);
        for (_, position, attempts, reason) in &redriven {
            self.retain_dead_letter(name, *position, *attempts, *reason, false);
        }
        redriven.len() as u64
    }
}
