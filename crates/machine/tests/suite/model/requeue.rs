//! The end of a lease in the model: a message is acked, requeued with or without a delay, or dead-lettered. Also models
//! timeouts and expiry.

use crate::model::dead_letter_moves::dropped;
use crate::model::queue::{Message, MessageState, ModelQueue, is_held};
use crate::model::vhost::Model;
use quorate_machine::{DeathReason, SettleResult, Settlement, Verdict};
use quorate_topology::{Backoff, QueueConfig, QueueKind, RetryType};
use quorate_types::{ConsumerId, FailureText, Reason, TopicId};
use std::collections::BTreeSet;

/// The expected provenance of a forwarded or dead-lettered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedProvenance {
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) stored: u64,
    /// The (queue, reason, attempts, count) of each dead-lettering, newest first.
    pub(crate) deaths: Vec<(&'static str, DeathReason, u32, u32)>,
    /// The failure text of the newest death.
    pub(crate) failure: Option<FailureText>,
}

impl ExpectedProvenance {
    /// Queues that have dead-lettered the message since it was last rejected. It is not routed to them again.
    pub(crate) fn excluded_queues(&self) -> BTreeSet<&'static str> {
        let automatic = self.deaths.iter().take_while(|(_, reason, ..)| *reason != DeathReason::Rejected);
        automatic.map(|(by, ..)| *by).collect()
    }

    /// The queue and the attempts of the newest death at a delivery limit, since the message last entered `queue`.
    pub(crate) fn limit_since(&self, queue: &str) -> Option<(&'static str, u32)> {
        let last = self.deaths.iter().position(|(by, ..)| *by == queue)?;
        let limit = self.deaths[..=last].iter().find(|(_, reason, ..)| *reason == DeathReason::MaxAttempts);

        limit.map(|(by, _, attempts, _)| (*by, *attempts))
    }
}

/// The delay after a failed attempt, in milliseconds.
fn backoff(config: &QueueConfig, attempt: u32) -> u64 {
    let ms = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap();
    match config.backoff {
        Backoff::None => 0,
        Backoff::Fixed { delay } => ms(delay),
        Backoff::Linear { step, max } => (ms(step) * u64::from(attempt)).min(ms(max)),
        Backoff::Exponential { first, max } => {
            ms(first).saturating_mul(2u64.saturating_pow(attempt.saturating_sub(1))).min(ms(max))
        }
    }
}

/// When a lease expires that was granted or extended at `since`.
pub(crate) fn lease_deadline(config: &QueueConfig, since: Option<u64>) -> Option<u64> {
    Some(since? + u64::try_from(config.consumer_timeout?.as_millis()).unwrap())
}

/// Whether a verdict is refused after an earlier message with the same key was requeued.
pub(crate) fn completes(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Ack | Verdict::Reject | Verdict::Extend)
}

impl Model {
    /// Refuses a commit that completes a message after it has requeued an earlier one with the same key.
    pub(crate) fn check_key_order(
        &self,
        parts: &[(&'static str, ConsumerId, &Settlement)],
    ) -> Result<(), Reason> {
        let mut requeued = Vec::new();
        for (name, _, s) in parts {
            let ModelQueue { config, messages, .. } = &self.queues[name];

            for position in (s.first..=s.last).filter(|_| config.kind == QueueKind::KeyOrdered) {
                let message = &messages[usize::try_from(position).unwrap()];
                let key = message.options.key;
                let is_last_attempt = s.verdict != Verdict::Release
                    && !(s.verdict == Verdict::Return && config.retry_type.is_some())
                    && config.max_attempts.is_some_and(|max| s.attempt - message.revocations >= max);
                if !completes(s.verdict) {
                    requeued.extend((key.is_some() && !is_last_attempt).then_some(((name, key), position)));
                } else if requeued.iter().any(|(of, earlier)| *of == (name, key) && *earlier < position) {
                    return Err(Reason::StaleLease);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn settle(&mut self, queue: &'static str, id: ConsumerId, s: &Settlement) -> SettleResult {
        let mut settled = 0;
        for position in 0..self.queues[queue].messages.len() {
            let place = self.queues[queue].messages[position].state;
            let held = is_held(&self.queues[queue].messages[position], id, s.attempt);
            if !held || !(s.first..=s.last).contains(&(position as u64)) {
                continue;
            }
            settled += 1;
            let is_pulled =
                self.consumers[&id].is_passive() && matches!(s.verdict, Verdict::Ack | Verdict::Reject);
            self.queues.get_mut(queue).unwrap().pulled += u64::from(is_pulled);

            match s.verdict {
                Verdict::Ack | Verdict::AutoAck => self.set_state(queue, position, MessageState::Acked),
                Verdict::Reject | Verdict::Skip | Verdict::Deny => {
                    self.dead_letter_or_drop(queue, position, s.attempt, DeathReason::Rejected)
                }
                Verdict::Return if self.queues[queue].config.retry_type.is_some() => {
                    self.give_back(queue, position, s.attempt)
                }
                Verdict::Nack | Verdict::Return => {
                    let delay = self.backoff_of(queue, position, s.attempt);
                    self.fail(queue, position, s.attempt, delay);
                }
                Verdict::NackAfter { delay_ms } => {
                    self.fail(queue, position, s.attempt, u64::from(delay_ms));
                }
                Verdict::Release | Verdict::Park(_) => self.requeue(queue, position, s.attempt - 1, 0),
                Verdict::Extend => {
                    let MessageState::Leased { consumer, attempt, nth, since } = place else { continue };
                    let since = since.map(|_| self.now);
                    self.set_state(queue, position, MessageState::Leased { consumer, attempt, nth, since });
                }
            }

            let message = &mut self.queues.get_mut(queue).unwrap().messages[position];
            if message.state.is_dead() {
                message.failure.clone_from(&s.failure);
            }
        }
        SettleResult { settled, stale: (s.last - s.first).saturating_add(1) - settled }
    }

    pub(crate) fn detach(&mut self, consumer: ConsumerId, written: u64) {
        self.detach_with(consumer, written, false);
    }

    pub(crate) fn detach_with(&mut self, consumer: ConsumerId, written: u64, has_node_failed: bool) {
        let Some(holder) = self.consumers.remove(&consumer) else { return };
        if !holder.is_passive() {
            self.record_departure(holder.queue);
            let queue = self.queue_mut(holder.queue).unwrap();
            queue.awaits_consumer = has_node_failed && queue.config.lifetime.owner.is_none();
        }

        for position in 0..self.queues[holder.queue].messages.len() {
            let place = self.queues[holder.queue].messages[position].state;
            match place {
                MessageState::Leased { consumer: by, attempt, nth, .. }
                    if by == consumer && nth < written =>
                {
                    let retry_type = self.queues[holder.queue].config.retry_type;
                    if has_node_failed && retry_type.is_some() {
                        self.give_back(holder.queue, position, attempt);
                        continue;
                    }

                    let delay = retry_type.map_or(0, |_| self.backoff_of(holder.queue, position, attempt));
                    self.fail(holder.queue, position, attempt, delay);
                }
                MessageState::Leased { consumer: by, attempt, .. } if by == consumer => {
                    self.set_state(holder.queue, position, MessageState::Ready { attempts: attempt - 1 });
                }
                _ => {}
            }
        }
    }

    /// Handles all timeouts up to now, one queue at a time, starting with the one that has the earliest timeout.
    pub(crate) fn run_timeouts(&mut self) {
        let now = self.now;
        self.expire_producers();
        let time = |queue: &ModelQueue, m: &Message| match m.state {
            MessageState::Leased { since, .. } => lease_deadline(&queue.config, since),
            MessageState::Delayed { due, .. } => m.expiry().into_iter().chain([due]).min(),
            MessageState::Ready { .. } => m.expiry(),
            _ => None,
        };
        let dead = |queue: &ModelQueue, m: &Message| match m.state {
            MessageState::Dead { dead_lettered_at, is_pending: false, .. } => {
                Some(dead_lettered_at + queue.dead_letter_age())
            }
            _ => None,
        };
        let first = |name: &&'static str| {
            let queue = &self.queues[*name];
            let times = queue.messages.iter().flat_map(|m| [time(queue, m), dead(queue, m)]);
            times.flatten().chain(queue.excess_dead_letter().map(|_| 0)).min().filter(|at| *at <= now)
        };
        let due =
            self.queues.keys().copied().filter_map(|name| Some((first(&name)?, self.queues[name].id, name)));
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        for (_, _, name) in due {
            let messages = self.queues[name].messages.iter().enumerate();
            let mut expired: Vec<(u64, usize, u32)> = messages
                .clone()
                .filter_map(|(position, m)| match m.state {
                    MessageState::Leased { attempt, since, .. } => {
                        let until = lease_deadline(&self.queues[name].config, since)?;
                        (until <= now).then_some((until, position, attempt))
                    }
                    _ => None,
                })
                .collect();
            expired.sort_unstable();
            let ready: Vec<(usize, u32)> = messages
                .filter_map(|(position, m)| match m.state {
                    MessageState::Delayed { attempts, due } if due <= now => Some((position, attempts)),
                    _ => None,
                })
                .collect();
            for (_, position, attempt) in expired {
                let delay = self.backoff_of(name, position, attempt);
                if !matches!(self.queues[name].messages[position].state, MessageState::Leased { .. }) {
                    continue;
                }
                if self.queues[name].config.retry_type.is_some() {
                    self.give_back(name, position, attempt);
                    continue;
                }
                self.fail(name, position, attempt, delay);
            }
            for (position, attempts) in ready {
                self.set_state(name, position, MessageState::Ready { attempts });
            }
            self.expire(name);
            self.expire_dead_letters(name);
        }
    }

    /// Ends an entry: revokes the leases that follow a requeued message of their key, deletes the queues whose
    /// lifetime has ended, then expires messages.
    pub(crate) fn finish_entry(&mut self) {
        self.revoke_out_of_order_leases();
        self.delete_ended_queues();

        for name in Vec::from_iter(self.queues.keys().copied()) {
            self.expire(name);
        }
    }

    pub(crate) fn revoke_out_of_order_leases(&mut self) {
        for (queue, position) in std::mem::take(&mut self.requeued) {
            let messages = &mut self.queues.get_mut(queue).unwrap().messages;
            let key = messages[position].options.key;
            for message in messages.iter_mut().skip(position + 1).filter(|m| m.options.key == key) {
                if let MessageState::Leased { attempt: attempts, .. } = message.state {
                    message.state = MessageState::Ready { attempts };
                    message.revocations += 1;
                }
            }
        }
    }

    pub(crate) fn expire(&mut self, queue: &'static str) {
        let messages = self.queues[queue].messages.iter().enumerate();
        let mut expired: Vec<(u64, usize, u32)> = messages
            .filter_map(|(position, m)| match m.state {
                MessageState::Ready { attempts } | MessageState::Delayed { attempts, .. } => {
                    m.expiry().filter(|at| *at <= self.now).map(|at| (at, position, attempts))
                }
                _ => None,
            })
            .collect();
        expired.sort_unstable();
        self.queues.get_mut(queue).unwrap().expired += expired.len() as u64;
        for (_, position, attempts) in expired {
            self.dead_letter_or_drop(queue, position, attempts, DeathReason::Expired);
        }
    }

    fn backoff_of(&self, queue: &str, position: usize, deliveries: u32) -> u64 {
        let ModelQueue { config, messages, .. } = &self.queues[queue];
        match config.retry_type {
            Some(RetryType::Disabled | RetryType::Returned) => 0,
            _ => backoff(config, deliveries - messages[position].revocations),
        }
    }

    /// Requeues a message that has not failed by the rules of RabbitMQ 4.3.
    fn give_back(&mut self, queue: &'static str, position: usize, deliveries: u32) {
        let ModelQueue { config, messages, .. } = self.queues.get_mut(queue).unwrap();
        messages[position].revocations += 1;

        let delay = match config.retry_type {
            Some(RetryType::All | RetryType::Returned) => {
                backoff(config, (deliveries - messages[position].revocations).max(1))
            }
            _ => 0,
        };
        self.requeue(queue, position, deliveries, delay);
    }

    fn fail(&mut self, queue: &'static str, position: usize, attempts: u32, delay: u64) {
        let used = attempts - self.queues[queue].messages[position].revocations;
        if self.queues[queue].config.max_attempts.is_some_and(|max| used >= max) {
            return self.dead_letter_or_drop(queue, position, attempts, DeathReason::MaxAttempts);
        }
        self.requeue(queue, position, attempts, delay);
    }

    fn requeue(&mut self, queue: &'static str, position: usize, attempts: u32, delay: u64) {
        let state = &self.queues[queue];
        if state.config.kind == QueueKind::KeyOrdered && state.messages[position].options.key.is_some() {
            self.requeued.push((queue, position));
        }
        if delay > 0 {
            self.set_state(queue, position, MessageState::Delayed { attempts, due: self.now + delay });
        } else {
            self.set_state(queue, position, MessageState::Ready { attempts });
        }
    }

    pub(crate) fn dead_letter_or_drop(
        &mut self,
        queue: &'static str,
        position: usize,
        attempts: u32,
        reason: DeathReason,
    ) {
        let config = &self.queues[queue].config;
        let is_pending = config.dead_letter_topic.is_some();
        let is_wanted =
            reason == DeathReason::MaxAttempts || (reason == DeathReason::Rejected && config.keep_rejected);

        if is_pending || (is_wanted && config.dead_letters.messages_max > 0) {
            self.retain_dead_letter(queue, position, attempts, reason, is_pending);
        } else {
            self.set_state(queue, position, dropped(reason));
        }
    }

    pub(crate) fn topic_name(&self, id: TopicId) -> &'static str {
        let live = self.topics.iter().find(|(_, (topic, _))| *topic == id);
        live.map_or_else(|| self.deleted_topics[&id].name, |(name, _)| *name)
    }

    pub(crate) fn set_state(&mut self, queue: &'static str, position: usize, place: MessageState) {
        self.queues.get_mut(queue).unwrap().messages[position].state = place;
    }
}

impl Message {
    fn expiry(&self) -> Option<u64> {
        Some(self.expires).filter(|at| *at > 0)
    }
}
