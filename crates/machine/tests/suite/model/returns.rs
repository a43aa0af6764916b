//! The model's part of what becomes of messages whose lease ended: back, later, or to a dead-letter topic.

use crate::model::onward::Stored;
use crate::model::queue::{Message, Place, Queue, is_held};
use crate::model::shard::Model;
use quorate_machine::{
    Backoff, DeathReason, MessageOptions, SettleResult, Settlement, SubscriptionConfig, SubscriptionKind,
    Verdict,
};
use quorate_types::{ConsumerId, Reason, TopicId};
use std::collections::BTreeSet;

/// What a message that came from another topic must say of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Letter {
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) stored: u64,
    /// Of dead letters: by whom, why, after how many attempts, and how often; the newest death first.
    pub(crate) deaths: Vec<(&'static str, DeathReason, u32, u32)>,
}

impl Letter {
    /// Queues that gave it up before, without a rejection since: it does not return there.
    fn barred(&self) -> BTreeSet<&'static str> {
        let automatic = self.deaths.iter().take_while(|(_, reason, ..)| *reason != DeathReason::Rejected);
        automatic.map(|(by, ..)| *by).collect()
    }
}

/// What a message waits after an attempt, in milliseconds.
fn backoff(config: &SubscriptionConfig, attempt: u32) -> u64 {
    let ms = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap();
    match config.backoff {
        Backoff::None => 0,
        Backoff::Fixed { delay } => ms(delay),
        Backoff::Linear { step, max } => (ms(step) * u64::from(attempt)).min(ms(max)),
        Backoff::Exponential { first, max } => {
            (1..attempt).fold(ms(first), |delay, _| delay * 2).min(ms(max))
        }
    }
}

pub(crate) fn longest_backoff(config: &SubscriptionConfig) -> u64 {
    backoff(config, 1_000)
}

/// Whether a verdict is refused after an earlier message with the same key has returned.
pub(crate) fn completes(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Ack | Verdict::Reject | Verdict::Extend)
}

impl Model {
    /// Refuses a commit that completes a message after it has returned an earlier one with the same key.
    pub(crate) fn check_key_order(
        &self,
        parts: &[(&'static str, ConsumerId, &Settlement)],
    ) -> Result<(), Reason> {
        let mut returned = Vec::new();
        for (name, _, s) in parts {
            let Queue { config, messages, .. } = &self.queues[name];
            let dies =
                s.verdict != Verdict::Release && config.max_attempts.is_some_and(|max| s.attempt >= max);
            for position in (s.first..=s.last).filter(|_| config.kind == SubscriptionKind::KeyShared) {
                let key = messages[usize::try_from(position).unwrap()].options.key;
                if !completes(s.verdict) {
                    returned.extend((key.is_some() && !dies).then_some(((name, key), position)));
                } else if returned.iter().any(|(of, earlier)| *of == (name, key) && *earlier < position) {
                    return Err(Reason::StaleLease);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn settle(&mut self, queue: &'static str, id: ConsumerId, s: &Settlement) -> SettleResult {
        let mut settled = 0;
        for position in 0..self.queues[queue].messages.len() {
            let place = self.queues[queue].messages[position].place;
            let held = is_held(&self.queues[queue].messages[position], id, s.attempt);
            if !held || !(s.first..=s.last).contains(&(position as u64)) {
                continue;
            }
            settled += 1;
            match s.verdict {
                Verdict::Ack => self.put(queue, position, Place::Acked),
                Verdict::Reject => self.give_up(queue, position, s.attempt, DeathReason::Rejected),
                Verdict::Nack => {
                    let delay = backoff(&self.queues[queue].config, s.attempt);
                    self.fail(queue, position, s.attempt, delay);
                }
                Verdict::NackAfter { delay_ms } => {
                    self.fail(queue, position, s.attempt, u64::from(delay_ms));
                }
                Verdict::Release => self.requeue(queue, position, s.attempt - 1, 0),
                Verdict::Extend => {
                    let timeout = u64::try_from(self.queues[queue].config.lease_timeout.as_millis()).unwrap();
                    let Place::Leased { consumer, attempt, nth, .. } = place else { continue };
                    self.put(
                        queue,
                        position,
                        Place::Leased { consumer, attempt, nth, until: self.now + timeout },
                    );
                }
            }
        }
        SettleResult { settled, stale: (s.last - s.first).saturating_add(1) - settled }
    }

    pub(crate) fn detach(&mut self, consumer: ConsumerId, written: u64) {
        let Some(holder) = self.holders.remove(&consumer) else { return };
        for position in 0..self.queues[holder.queue].messages.len() {
            let place = self.queues[holder.queue].messages[position].place;
            match place {
                Place::Leased { consumer: by, attempt, nth, .. } if by == consumer && nth < written => {
                    let end = if holder.held_several { Self::requeue } else { Self::fail };
                    end(self, holder.queue, position, attempt, 0);
                }
                Place::Leased { consumer: by, attempt, .. } if by == consumer => {
                    self.put(holder.queue, position, Place::Ready { attempts: attempt - 1 });
                }
                _ => {}
            }
        }
    }

    /// What has happened by itself until now. Of several subscriptions the one with the earliest event comes first, wholly.
    pub(crate) fn pass(&mut self) {
        let now = self.now;
        self.expire_producers();
        let time = |m: &Message| match m.place {
            Place::Leased { until, .. } => Some(until),
            Place::Delayed { due, .. } => m.expiry().into_iter().chain([due]).min(),
            Place::Ready { .. } => m.expiry(),
            _ => None,
        };
        let dead = |queue: &Queue, m: &Message| match m.place {
            Place::Dead { died, .. } => Some(died + queue.dead_letter_age()),
            _ => None,
        };
        let first = |name: &&'static str| {
            let queue = &self.queues[*name];
            let times = queue.messages.iter().flat_map(|m| [time(m), dead(queue, m)]);
            times.flatten().min().filter(|at| *at <= now)
        };
        let due =
            self.queues.keys().copied().filter_map(|name| Some((first(&name)?, self.queues[name].id, name)));
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        for (_, _, name) in due {
            let messages = self.queues[name].messages.iter().enumerate();
            let mut over: Vec<(u64, usize, u32)> = messages
                .clone()
                .filter_map(|(position, m)| match m.place {
                    Place::Leased { attempt, until, .. } if until <= now => Some((until, position, attempt)),
                    _ => None,
                })
                .collect();
            over.sort_unstable();
            let ready: Vec<(usize, u32)> = messages
                .filter_map(|(position, m)| match m.place {
                    Place::Delayed { attempts, due } if due <= now => Some((position, attempts)),
                    _ => None,
                })
                .collect();
            for (_, position, attempt) in over {
                let delay = backoff(&self.queues[name].config, attempt);
                let Place::Leased { consumer, .. } = self.queues[name].messages[position].place else {
                    continue;
                };
                let end = if self.holders[&consumer].held_several { Self::requeue } else { Self::fail };
                end(self, name, position, attempt, delay);
            }
            for (position, attempts) in ready {
                self.put(name, position, Place::Ready { attempts });
            }
            self.expire(name);
            self.end_dead_letters(name);
        }
    }

    /// What every entry ends with: what is later in a key than something that came back follows, and what is over or too much goes.
    pub(crate) fn finish(&mut self) {
        self.take_back_overtaken();
        self.give_way();
    }

    pub(crate) fn take_back_overtaken(&mut self) {
        for (queue, position) in std::mem::take(&mut self.returned) {
            let messages = &mut self.queues.get_mut(queue).unwrap().messages;
            let key = messages[position].options.key;
            for message in messages.iter_mut().skip(position + 1).filter(|m| m.options.key == key) {
                if let Place::Leased { attempt: attempts, .. } = message.place {
                    message.place = Place::Ready { attempts };
                }
            }
        }
    }

    pub(crate) fn expire(&mut self, queue: &'static str) {
        let messages = self.queues[queue].messages.iter().enumerate();
        let mut over: Vec<(u64, usize, u32)> = messages
            .filter_map(|(position, m)| match m.place {
                Place::Ready { attempts } | Place::Delayed { attempts, .. } => {
                    m.expiry().filter(|at| *at <= self.now).map(|at| (at, position, attempts))
                }
                _ => None,
            })
            .collect();
        over.sort_unstable();
        for (_, position, attempts) in over {
            self.give_up(queue, position, attempts, DeathReason::Expired);
        }
    }

    fn fail(&mut self, queue: &'static str, position: usize, attempts: u32, delay: u64) {
        if self.queues[queue].config.max_attempts.is_some_and(|max| attempts >= max) {
            return self.give_up(queue, position, attempts, DeathReason::MaxAttempts);
        }
        self.requeue(queue, position, attempts, delay);
    }

    fn requeue(&mut self, queue: &'static str, position: usize, attempts: u32, delay: u64) {
        let state = &self.queues[queue];
        if state.config.kind == SubscriptionKind::KeyShared && state.messages[position].options.key.is_some()
        {
            self.returned.push((queue, position));
        }
        if delay > 0 {
            self.put(queue, position, Place::Delayed { attempts, due: self.now + delay });
        } else {
            self.put(queue, position, Place::Ready { attempts });
        }
    }

    pub(crate) fn give_up(
        &mut self,
        queue: &'static str,
        position: usize,
        attempts: u32,
        reason: DeathReason,
    ) {
        let config = &self.queues[queue].config;
        let expired = reason == DeathReason::Expired;
        if expired && !config.dead_letter_expired {
            return self.put(queue, position, Place::Expired);
        }
        let target = config.dead_letter_topic.clone();
        let message = &self.queues[queue].messages[position];
        let (topic, offset) = (message.topic, message.offset);
        let mut letter = match self.letters.get(&(topic, offset)) {
            Some(before) => before.clone(),
            None => Letter {
                topic: self.topic_name(topic).to_owned(),
                offset,
                stored: self.stored[&(topic, offset)],
                deaths: Vec::new(),
            },
        };
        let same = |(by, why, ..): &(&str, DeathReason, u32, u32)| (*by, *why) == (queue, reason);
        let before = letter.deaths.iter().position(same).map_or(0, |at| letter.deaths.remove(at).3);
        letter.deaths.insert(0, (queue, reason, attempts, before + 1));
        let barred = letter.barred();
        let target = target.filter(|target| self.would_store(target.as_str(), queue, false, &barred));
        let Some(target) = target else {
            return self.bury(queue, position, attempts, reason);
        };
        self.put(queue, position, Place::DeadLettered);
        let marked = self.message(topic, offset).marked;
        let (subject, options, at) = (queue.to_owned(), MessageOptions::default(), self.now);
        let stored = Stored { subject, marked, options, at, timed: false, letter: true, barred };
        let place = self.append(target.as_str(), &[stored]).map(|appended| appended.first_offset).unwrap();
        let target = self.topics[target.as_str()].0;
        self.letters.insert((target, place), letter);
    }

    fn topic_name(&self, id: TopicId) -> &'static str {
        self.topics.iter().find(|(_, (topic, _))| *topic == id).map(|(name, _)| *name).unwrap()
    }

    pub(crate) fn put(&mut self, queue: &'static str, position: usize, place: Place) {
        self.queues.get_mut(queue).unwrap().messages[position].place = place;
    }
}

impl Message {
    fn expiry(&self) -> Option<u64> {
        Some(self.expires).filter(|at| *at > 0)
    }
}
