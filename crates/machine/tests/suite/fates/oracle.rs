//! Justifies the differences between the snapshots before and after one log entry.

use super::cycle::Cycle;
use super::message::Message;
use super::publishes::Published;
use super::routes::{Routes, Sending};
use super::snapshot::{QueueContent, QueuedCopy, Snapshot, Stored, TopicContent};
use quorate_machine::{DeathReason, PeekedState, Verdict, delayed_topic};
use quorate_topology::{QueueConfig, QueueType, WhenFull, is_stream_topic};
use quorate_types::mqtt::Qos;
use quorate_types::{Millis, QueueId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The things that the test has asked for in one log entry, and that the state machine has accepted.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) published: Vec<Published>,
    pub(super) settled: Option<(QueueId, Range<u64>, Verdict)>,
    pub(super) sought: Option<QueueId>,
    pub(super) discarded: Option<QueueId>,
    pub(super) redriven: Option<QueueId>,
    pub(super) moved: Option<QueueId>,
    pub(super) cancelled: Option<(TopicId, u64)>,
    /// The name of a queue or a topic.
    pub(super) deleted: Option<String>,
    pub(super) starts_replay: bool,
}

/// The memory of the test.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) messages: Vec<Message>,
    /// The messages whose IDs a topic may remember. A message that was refused or returned is not among them.
    pub(super) accepted: BTreeSet<usize>,
    /// The position below which an unfinished purge removes messages.
    pub(super) purges: BTreeMap<QueueId, u64>,
    /// The earliest time at which a queue may let the message at an offset of a topic expire.
    expiries: BTreeMap<(QueueId, (TopicId, u64)), Millis>,
    /// The settings at the death of each dead letter, by its number. The later settings of its queue follow.
    deaths: BTreeMap<(QueueId, u64), Vec<QueueConfig>>,
}

/// One log entry.
pub(super) struct Change<'a> {
    pub(super) ledger: &'a Ledger,
    pub(super) requests: &'a Requests,
    pub(super) before: &'a Snapshot,
    pub(super) after: &'a Snapshot,
    pub(super) now: Millis,
}

/// A message that is routed in this entry.
pub(super) struct Arrival<'a> {
    pub(super) number: usize,
    pub(super) may_be_refused: bool,
    /// Whether a queue with a window may skip it.
    pub(super) may_be_duplicate: bool,
    /// Whether a full MQTT session may miss it.
    pub(super) may_miss_sessions: bool,
    /// The queues that it must not enter, because it has died there and no consumer has rejected it since.
    pub(super) cycle: &'a Cycle<'a>,
}

impl Ledger {
    /// Records the copies that an entry has added or changed.
    pub(super) fn record(&mut self, before: &Snapshot, after: &Snapshot) {
        for queue in &after.queues {
            let id = queue.view.id;
            let config = &queue.view.config;
            let earlier = before.queue(id);
            let first_new = earlier.map_or(0, |earlier| earlier.view.next_position);

            for copy in &queue.copies {
                if copy.awaits_move() {
                    let configs = self.deaths.entry((id, copy.position)).or_default();
                    configs.extend((configs.last() != Some(config)).then(|| config.clone()));
                } else if copy.is_dead() {
                    self.deaths.remove(&(id, copy.position));
                } else if copy.position >= first_new {
                    let expiry = self.expiry(copy.stored.number, copy.stored.at, config.ttl);

                    let known = self.expiries.entry((id, copy.stored.place())).or_insert(expiry);
                    *known = expiry.min(*known);
                }
            }
        }
    }

    /// The settings with which a dead letter may move, oldest first.
    pub(super) fn settings_of(&self, queue: &QueueContent, copy: &QueuedCopy) -> &[QueueConfig] {
        &self.deaths[&(queue.view.id, copy.position)]
    }

    /// The possible destinations of a dead letter or a due message with these settings.
    pub(super) fn routes_of(
        &self,
        snapshot: &Snapshot,
        queue: &QueueContent,
        copy: &QueuedCopy,
        config: &QueueConfig,
    ) -> Vec<Routes> {
        let Some(topic) = &config.dead_letter_topic else { return Vec::new() };
        let message = &self.messages[copy.stored.number];
        let replaced = config.dead_letter_routing_key.as_ref().map(|key| key.as_str());
        let is_due = config.queue_type == QueueType::Delay;

        let sending = Sending {
            message,
            topic: topic.as_str(),
            routing_key: replaced.or(copy.stored.new_routing_key()).unwrap_or(message.routing_key),
            is_after_delay: is_due || copy.stored.is_after_delay,
            may_stop_at_once: false,
            may_stop_later: is_due && self.has_id_header(copy),
        };

        let later = snapshot.routes(Sending { is_after_delay: true, ..sending });
        let cycle = Cycle::after_delay(queue, copy);
        let dead_ends =
            BTreeSet::from_iter(later.iter().map(|routes| leads_nowhere(snapshot, routes, &cycle)));
        let routes = snapshot.routes(sending);

        dead_ends
            .into_iter()
            .flat_map(|is_dead_end| routes.iter().map(move |routes| Routes { is_dead_end, ..routes.clone() }))
            .collect()
    }

    pub(super) fn size_of(&self, stored: &Stored) -> u64 {
        self.messages[stored.number].size()
    }

    fn expiry(&self, number: usize, stored_at: Millis, ttl: Option<Duration>) -> Millis {
        let own = Some(self.messages[number].options.ttl_ms).filter(|ms| *ms > 0).map(Duration::from_millis);

        own.into_iter().chain(ttl).min().map_or(Millis::new(u64::MAX), |ttl| stored_at.after(ttl))
    }

    /// A dead letter has no ID.
    fn has_id_header(&self, copy: &QueuedCopy) -> bool {
        self.messages[copy.stored.number].options.is_id_from_header && copy.stored.deaths.is_empty()
    }
}

impl Change<'_> {
    /// Panics at the first difference that the test cannot justify.
    pub(super) fn check(&self) {
        for queue in &self.before.queues {
            match self.after.queue(queue.view.id) {
                Some(later) => self.check_queue(queue, later),
                None => self.check_deletion(queue),
            }
        }
        self.before.topics.iter().for_each(|topic| self.check_retention(topic));
        self.requests.published.iter().for_each(|published| self.check_published(published));
    }

    fn check_deletion(&self, queue: &QueueContent) {
        let name = queue.view.stats.name.as_str();
        let config = &queue.view.config;
        let owes_a_move = queue.copies.iter().any(|copy| {
            copy.awaits_move() && self.ledger.settings_of(queue, copy)[0].dead_letter_at_least_once
        });

        // An auto-delete topic stays only for its delayed messages, and ends with the last one.
        let has_left = |copy: &QueuedCopy| {
            (copy.awaits_move() && self.has_moved(queue, copy))
                || (config.queue_type == QueueType::Delay && self.is_requested(queue, copy))
        };

        let is_justified = queue.copies.iter().all(has_left)
            || self.requests.deleted.as_deref() == Some(delayed_topic(name).unwrap_or(name))
            || config.lifetime.delete_when_unused
            || (config.lifetime.expires_after.is_some()
                && (!owes_a_move || self.requests.touches(queue.view.id)))
            || (config.queue_type == QueueType::StreamReader
                && self.requests.deleted.as_deref().is_some_and(is_stream_topic));
        assert!(is_justified, "a queue is deleted with its messages: {name}");
    }

    fn check_queue(&self, queue: &QueueContent, later: &QueueContent) {
        let name = &queue.view.stats.name;
        let by_position =
            BTreeMap::from_iter(later.copies.iter().map(|copy| ((copy.is_dead(), copy.position), copy)));
        let new = Vec::from_iter(later.copies.iter().filter(|copy| is_new(queue, copy)));

        for copy in &queue.copies {
            if let Some(same) = by_position.get(&(copy.is_dead(), copy.position)) {
                assert_eq!(same.stored.number, copy.stored.number, "a message has changed: {name}");
                assert_eq!(same.awaits_move(), copy.awaits_move(), "a move has given up: {name}, {copy:?}");
                continue;
            }

            // A death, a redrive, a replay and some requeues give a message a new position.
            let mut successors = new.iter().filter(|other| other.stored.place() == copy.stored.place());
            let has_successor = successors.any(|other| match other.state {
                PeekedState::Dead { reason, .. } => {
                    self.replays(later)
                        || (self.reasons_to_die(later, copy, None).contains(&reason)
                            && (other.awaits_move() || is_kept(&later.view.config, reason)))
                }
                _ => true,
            });

            if has_successor || self.is_requested(later, copy) {
                continue;
            }
            if copy.awaits_move() {
                assert!(self.has_moved(queue, copy), "a moving message is lost: {name}, {copy:?}");
            } else if copy.is_dead() {
                assert!(
                    self.is_beyond_dead_letter_limits(later, copy),
                    "a dead letter is lost: {name}, {copy:?}"
                );
            } else {
                assert!(self.may_be_dropped(later, copy, None), "a queued message is lost: {name}, {copy:?}");
            }
        }
    }

    /// Whether the test has asked for the removal.
    fn is_requested(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let Requests { sought, discarded, redriven, cancelled, .. } = *self.requests;
        let id = queue.view.id;
        if copy.is_dead() {
            // A replay replaces the dead letter with a message, which the length limit can then drop.
            return discarded == Some(id)
                || (self.replays(queue) && queue.view.config.backlog.evicts_oldest());
        }

        let origin =
            copy.stored.deaths.first().and_then(|death| self.after.queue_named(death.queue.as_str()));
        matches!(
            self.verdict_on(id, copy),
            Some(Verdict::Ack | Verdict::AutoAck | Verdict::Skip | Verdict::Deny)
        ) || sought == Some(id)
            || cancelled == Some(copy.stored.place())
            || self.ledger.purges.get(&id).is_some_and(|end| copy.position < *end)
            || (discarded == Some(id) && !copy.stored.deaths.is_empty())
            || (redriven == Some(id)
                && origin.is_some_and(|origin| self.new_copies(origin, copy.stored.number) > 0))
    }

    fn verdict_on(&self, id: QueueId, copy: &QueuedCopy) -> Option<Verdict> {
        let (queue, positions, verdict) = self.requests.settled.as_ref()?;

        (*queue == id && copy.is_leased() && positions.contains(&copy.position)).then_some(*verdict)
    }

    /// `expiry` is set for a message that is too new for the ledger.
    fn reasons_to_die(
        &self,
        queue: &QueueContent,
        copy: &QueuedCopy,
        expiry: Option<Millis>,
    ) -> Vec<DeathReason> {
        let config = &queue.view.config;
        let expiry = expiry.or(self.ledger.expiries.get(&(queue.view.id, copy.stored.place())).copied());
        let has_expired = expiry.is_some_and(|at| at.get() <= self.now.get() + 1);

        let reasons = [
            (DeathReason::Rejected, self.verdict_on(queue.view.id, copy) == Some(Verdict::Reject)),
            (
                DeathReason::MaxAttempts,
                copy.is_leased() && config.max_attempts.is_some_and(|max| copy.attempts >= max),
            ),
            (DeathReason::Expired, has_expired || config.queue_type == QueueType::Delay),
            (
                DeathReason::BacklogFull,
                (config.backlog.evicts_oldest()
                    && self.may_overflow(queue)
                    && !self.stays_leased(queue, copy))
                    || self.gives_way(queue, copy),
            ),
        ];
        reasons.into_iter().filter_map(|(reason, applies)| applies.then_some(reason)).collect()
    }

    /// Whether a parked message may leave its full session for a new one. No other delay lasts for two years.
    fn gives_way(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let far = self.now.after(Duration::from_hours(2 * 365 * 24));
        let is_parked = matches!(copy.state, PeekedState::Delayed { until } if until > far);
        let Requests { published, moved, redriven, .. } = self.requests;

        is_parked && self.is_full_session(queue) && (!published.is_empty() || moved.or(*redriven).is_some())
    }

    /// Whether the message was leased, and nothing has ended that lease. A length limit must leave it to its consumer.
    fn stays_leased(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let PeekedState::Leased { consumer, until, .. } = copy.state else { return false };
        let has_same_holder = |other: &QueuedCopy| match other.state {
            PeekedState::Leased { consumer: holder, .. } => holder == consumer,
            _ => false,
        };

        // A requeue in a key-ordered queue revokes other leases too.
        queue.copies.iter().any(has_same_holder)
            && queue.consumers.contains(&consumer)
            && !queue.view.config.kind.has_sticky_keys()
            && self.verdict_on(queue.view.id, copy).is_none()
            && until.is_none_or(|until| until > self.now)
    }

    fn may_be_dropped(&self, queue: &QueueContent, copy: &QueuedCopy, expiry: Option<Millis>) -> bool {
        let config = &queue.view.config;
        if config.queue_type == QueueType::StreamReader {
            // A reader that was unbound outlives the deletion of its stream, which has ended all of these messages.
            let stream = self.after.topic(copy.stored.topic);
            return self.verdict_on(queue.view.id, copy).is_some()
                || stream.is_none_or(|stream| copy.stored.offset < stream.view.first_offset);
        }

        if config.backlog.when_full == WhenFull::RejectPublish && self.gives_way(queue, copy) {
            return true;
        }

        let mut reasons = self.reasons_to_die(queue, copy, expiry).into_iter();
        config.dead_letter_topic.is_none()
            && reasons
                .any(|reason| !is_kept(config, reason) || self.is_beyond_dead_letter_limits(queue, copy))
    }

    fn replays(&self, queue: &QueueContent) -> bool {
        self.requests.starts_replay
            || self.before.queue(queue.view.id).is_some_and(|earlier| !earlier.view.backfills.is_empty())
    }

    /// Whether the messages that the queue had, and all that are on their way, exceed its length limit.
    fn may_overflow(&self, queue: &QueueContent) -> bool {
        let own = self.before.queue(queue.view.id).into_iter().flat_map(|earlier| &earlier.copies);
        let source = self.requests.moved.map(|id| self.before.queue(id));
        let moving =
            source.flatten().into_iter().flat_map(|source| &source.copies).filter(|copy| copy.awaits_move());

        let numbers = own.filter(|copy| !copy.is_dead()).chain(moving).map(|copy| copy.stored.number);
        let numbers = Vec::from_iter(numbers.chain(self.requests.published.iter().map(|one| one.number)));
        let bytes = numbers.iter().map(|number| self.ledger.messages[*number].size()).sum();

        // The test cannot read the messages of a replay, of a deleted queue, or of an unfinished purge.
        let has_unknown = self.replays(queue)
            || matches!(source, Some(None))
            || self.ledger.purges.contains_key(&queue.view.id);
        let limit = queue.view.config.backlog;
        limit.exceeded_by(numbers.len() as u64, bytes).is_some() || (has_unknown && limit.is_set())
    }

    fn is_beyond_dead_letter_limits(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let limits = queue.view.config.dead_letters;
        let is_too_old = matches!(copy.state, PeekedState::Dead { dead_lettered_at, .. } if dead_lettered_at.after(limits.age) <= self.now);

        let kept =
            Vec::from_iter(queue.copies.iter().filter(|other| other.is_dead() && !other.awaits_move()));
        let bytes: u64 = kept.iter().map(|other| self.ledger.size_of(&other.stored)).sum();

        is_too_old || kept.len() as u64 >= limits.messages_max || bytes >= limits.bytes_max
    }

    fn has_moved(&self, queue: &QueueContent, copy: &QueuedCopy) -> bool {
        let configs = self.ledger.settings_of(queue, copy);
        let is_due = configs[0].queue_type == QueueType::Delay;
        let must_stay_somewhere =
            if is_due { needs_route(copy) } else { configs[0].dead_letter_at_least_once };
        let cycle = Cycle::of(queue, copy);
        let arrival = Arrival {
            number: copy.stored.number,
            may_be_refused: !is_due && !must_stay_somewhere,
            may_be_duplicate: is_due && self.ledger.has_id_header(copy),
            may_miss_sessions: false,
            cycle: &cycle,
        };

        // Only a dead letter that must arrive follows later settings.
        let usable = if configs[0].dead_letter_at_least_once { configs } else { &configs[..1] };
        let mut routes =
            usable.iter().flat_map(|config| self.ledger.routes_of(self.before, queue, copy, config));

        self.requests.moved == Some(queue.view.id)
            && routes.any(|routes| {
                let is_stored = !leads_nowhere(self.before, &routes, &cycle);
                let is_only_delayed =
                    leads_nowhere(self.before, &Routes { is_dead_end: true, ..routes.clone() }, &cycle);
                let is_safe = is_stored && (!is_only_delayed || self.will_wait_for_route(arrival.number));
                let mut others = routes.clone();
                others.queues.retain(|id, from| {
                    self.after.queue(*id).is_none_or(|queue| self.has_entered(&arrival, queue, from))
                });
                let may_miss_sessions = !is_due && !leads_nowhere(self.before, &others, &cycle);

                self.has_arrived(&Arrival { may_miss_sessions, ..arrival }, &routes)
                    && (is_safe || !must_stay_somewhere)
            })
    }

    fn will_wait_for_route(&self, number: usize) -> bool {
        self.after.copies().any(|copy| copy.stored.number == number && needs_route(copy))
    }

    pub(super) fn has_arrived(&self, arrival: &Arrival<'_>, routes: &Routes) -> bool {
        let mut topics = routes.topics.iter().filter_map(|id| self.after.topic(*id));
        let mut queues = routes.queues.iter().filter_map(|(id, from)| Some((self.after.queue(*id)?, from)));

        topics.all(|topic| self.has_stored(arrival.number, topic))
            && queues.all(|(queue, from)| self.has_entered(arrival, queue, from))
    }

    fn has_stored(&self, number: usize, topic: &TopicContent) -> bool {
        let stored = Stored { number, at: self.now, ..Stored::default() };

        topic.messages.iter().any(|other| other.number == number) || self.is_beyond_retention(topic, &stored)
    }

    fn has_entered(&self, arrival: &Arrival<'_>, queue: &QueueContent, from: &[TopicId]) -> bool {
        let Arrival { number, may_be_refused, may_be_duplicate, may_miss_sessions, cycle } = *arrival;
        let config = &queue.view.config;
        let message = &self.ledger.messages[number];

        let expiry = self.ledger.expiry(number, self.now, config.ttl);
        let stored = Stored { number, topic: from[0], ..Stored::default() };
        let copy = QueuedCopy { stored, position: u64::MAX, attempts: 0, state: PeekedState::Ready };

        let has_qos_0 = message.options.mqtt.is_some_and(|mqtt| mqtt.qos == Qos::AtMostOnce);
        let is_full =
            self.requests.moved.is_none() || (config.backlog.rejects_publishes() && self.may_overflow(queue));

        if let Some(limited) = cycle.limit_since(queue) {
            return self.has_kept(self.after.queue_named(limited).unwrap_or(queue), number);
        }

        self.new_copies(queue, number) > 0
            || self.replays(queue)
            || (may_be_refused && is_full)
            || (may_miss_sessions && self.is_full_session(queue))
            || cycle.contains(queue)
            || (may_be_duplicate && config.message_id_window.is_some())
            || (is_absent(queue) && (has_qos_0 || is_careless(queue)))
            || self.may_be_dropped(queue, &copy, Some(expiry))
    }

    /// Whether the queue has a new dead letter for the message, which has reached a delivery limit and awaits no move.
    fn has_kept(&self, queue: &QueueContent, number: usize) -> bool {
        let earlier = self.before.queue(queue.view.id);
        let mut new = queue.copies.iter().filter(|copy| earlier.is_none_or(|earlier| is_new(earlier, copy)));

        new.any(|copy| {
            copy.stored.number == number
                && matches!(
                    copy.state,
                    PeekedState::Dead { reason: DeathReason::MaxAttempts, until: Some(_), .. }
                )
        })
    }

    fn is_full_session(&self, queue: &QueueContent) -> bool {
        let config = &queue.view.config;

        config.queue_type == QueueType::MqttSession
            && config.backlog.rejects_publishes()
            && self.may_overflow(queue)
    }

    pub(super) fn new_copies(&self, queue: &QueueContent, number: usize) -> usize {
        let earlier = self.before.queue(queue.view.id);

        queue
            .copies
            .iter()
            .filter(|copy| {
                copy.stored.number == number && earlier.is_none_or(|earlier| is_new(earlier, copy))
            })
            .count()
    }

    fn check_retention(&self, topic: &TopicContent) {
        let Some(later) = self.after.topic(topic.view.id) else {
            let name = topic.view.name.as_str();
            return assert!(
                topic.view.config.delete_when_unused || self.requests.deleted.as_deref() == Some(name),
                "a topic is deleted: {name}"
            );
        };

        let offsets = BTreeSet::from_iter(later.messages.iter().map(|stored| stored.offset));
        for stored in topic.messages.iter().filter(|stored| !offsets.contains(&stored.offset)) {
            assert!(
                self.is_beyond_retention(later, stored),
                "a retained message is lost: {}, {stored:?}",
                later.view.name
            );
        }
    }

    fn is_beyond_retention(&self, topic: &TopicContent, stored: &Stored) -> bool {
        let config = &topic.view.config;
        let newer = Vec::from_iter(topic.messages.iter().filter(|other| other.offset > stored.offset));
        let bytes: u64 = newer.iter().chain([&stored]).map(|one| self.ledger.size_of(one)).sum();

        // Messages that were settled under earlier settings leave gaps, and still count as newer.
        let had_gaps = self.before.topic(topic.view.id).is_some_and(|earlier| {
            (earlier.messages.len() as u64) < earlier.view.next_offset - earlier.view.first_offset
        });

        !config.has_retention()
            || config.retention_age.is_some_and(|age| stored.at.after(age) <= self.now)
            || config.retention_bytes.is_some_and(|max| bytes > max || had_gaps)
    }
}

impl Requests {
    /// Whether the entry takes dead letters out of the queue.
    fn touches(&self, id: QueueId) -> bool {
        [self.moved, self.discarded, self.redriven, self.sought].contains(&Some(id))
    }
}

fn is_new(earlier: &QueueContent, copy: &QueuedCopy) -> bool {
    copy.position >= if copy.is_dead() { earlier.view.next_dead_letter } else { earlier.view.next_position }
}

fn is_absent(queue: &QueueContent) -> bool {
    queue.view.config.queue_type.is_mqtt() && queue.view.stats.consumers == 0
}

/// Whether this is the session that subscribes with QoS 0.
fn is_careless(queue: &QueueContent) -> bool {
    queue.view.stats.name.as_str().contains(super::actions::CARELESS_DEVICE)
}

pub(super) fn needs_route(copy: &QueuedCopy) -> bool {
    copy.stored.deaths.first().is_some_and(|death| death.needs_route)
}

/// Whether no queue and no topic would store a dead letter.
pub(super) fn leads_nowhere(snapshot: &Snapshot, routes: &Routes, cycle: &Cycle<'_>) -> bool {
    let mut topics = routes.topics.iter().filter_map(|id| snapshot.topic(*id));
    let mut queues = routes.queues.keys().filter_map(|id| snapshot.queue(*id));

    topics.all(|topic| !topic.view.config.has_retention())
        && queues.all(|queue| {
            let is_dead_end = routes.is_dead_end && queue.view.config.queue_type == QueueType::Delay;
            cycle.limit_since(queue).is_none() && (is_dead_end || is_careless(queue) || cycle.contains(queue))
        })
}

/// Whether the queue itself keeps a message that dies for this reason.
fn is_kept(config: &QueueConfig, reason: DeathReason) -> bool {
    config.dead_letter_topic.is_none()
        && (reason == DeathReason::MaxAttempts || (reason == DeathReason::Rejected && config.keep_rejected))
}
