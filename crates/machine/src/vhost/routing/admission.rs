//! Admission: each queue decides for itself whether it takes a message. [`Room::take`] is the rule for publishes, dead
//! letters and redrives.
//!
//! The result is that of one message at a time: a message must fit, and then a consumer may take it or it may expire, before the
//! next one arrives. An all-or-nothing operation first asks every queue, in a [`Projection`].

use crate::message::cause::Cause;
use crate::vhost::{Guarantee, Removed, Topic};
use quorate_topology::QueueType;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{ConsumerId, Millis, QueueId, simulation};

use super::RoutingPlan;
use super::arrivals::Arrivals;
use crate::context::Context;
use crate::expected::Expected;
use crate::op_error::refuse_if;
use crate::vhost::{Queue, ReadyRun};
use crate::{DeathReason, OpError, PublishView, Settlement, Verdict, VhostState};
use quorate_topology::BacklogLimit;

/// The shortest time to live, which stands for AMQP's 0: the message expires unless a consumer takes it at once.
pub(crate) const TTL_MIN: Duration = Duration::from_millis(1);

/// How messages ask to enter a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// A [`Projection`] has shown that they fit, so none is refused.
    Checked,
    /// They are published, and each queue may refuse some.
    Partial,
    /// They come from another queue. The dead letters of the destination do not count, or a retry loop could block itself.
    Move(Guarantee),
}

impl Admission {
    pub(super) fn is_move(self) -> bool {
        matches!(self, Self::Move(_))
    }

    /// A dead letter that must arrive is offered to a full MQTT session only if another destination stores it.
    pub(crate) fn may_be_refused_by(self, queue: &Queue) -> bool {
        match self {
            Self::Partial => true,
            // As in RabbitMQ, a full quorum queue refuses only publishers. It would lose its own retries otherwise.
            Self::Move(Guarantee::AtMostOnce) => {
                queue.config.backlog.rejects_publishes() && queue.config.queue_type != QueueType::Quorum
            }
            Self::Move(Guarantee::KeptIfUnrouted | Guarantee::AtLeastOnce) => {
                queue.mqtt.is_some() && queue.is_full()
            }
            Self::Move(Guarantee::Due) | Self::Checked => false,
        }
    }
}

/// The messages that count towards a backlog limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    limit: BacklogLimit,
    messages: u64,
    bytes: u64,
}

/// The state that the queues which can refuse publishes would have after the parts of an operation so far.
#[derive(Debug, Default)]
pub(crate) struct Projection {
    rooms: BTreeMap<QueueId, Room>,
    /// Number of published messages that consumers would have taken.
    delivered: BTreeMap<QueueId, u64>,
    /// The stored size of all published messages.
    bytes: u64,
    /// Whether queues that would evict their oldest messages refuse the new ones instead.
    pub(crate) forbids_eviction: bool,
}

impl Room {
    pub(crate) fn of(queue: &Queue) -> Self {
        Self { limit: queue.config.backlog, messages: queue.counted_messages(), bytes: queue.counted_bytes() }
    }

    /// Also counts the dead letters that must still arrive, so that they slow down the publishers.
    fn for_publishes(queue: &Queue) -> Self {
        let mut room = Self::of(queue);

        if room.limit.rejects_publishes() && queue.config.dead_letter_at_least_once {
            room.messages += queue.dead_letters.owed;
            room.bytes = room.bytes.saturating_add(queue.dead_letters.owed_bytes);
        }
        room
    }

    /// Adds as many of `count` messages as fit, and returns their number.
    pub(crate) fn take(&mut self, count: u64, payload_bytes: Option<u32>) -> u64 {
        let size = u64::from(payload_bytes.unwrap_or(0));
        let by_count = self.limit.messages_max.map_or(count, |max| max.saturating_sub(self.messages));
        let free_bytes = self.limit.bytes_max.unwrap_or(u64::MAX).checked_sub(self.bytes);
        let by_size = free_bytes.map_or(0, |free| free.checked_div(size).unwrap_or(count));

        let fitting = count.min(by_count).min(by_size);
        self.messages += fitting;
        self.bytes += fitting * size;
        fitting
    }

    /// Like [`Self::take`], for messages that were not measured. Their stored sizes count instead, which are a little larger.
    pub(crate) fn take_stored(&mut self, topic: &Topic, run: &ReadyRun) -> u64 {
        let Some(max) = self.limit.bytes_max else { return self.take(run.count, None) };

        let fitting =
            self.take(topic.count_within(run.offset, run.count, max.saturating_sub(self.bytes)), None);
        self.bytes += topic.bytes_in_range(run.offset, fitting);
        fitting
    }

    /// The error for `count` further messages with `bytes` in total, which do not fit.
    fn refusal(self, state: &Queue, count: u64, bytes: u64) -> OpError {
        let queue = state.name.clone();
        let before = Self::for_publishes(state);

        match self.limit.messages_max.filter(|max| self.messages + count > *max) {
            Some(max) => OpError::BacklogMessagesFull {
                queue,
                before: before.messages,
                after: self.messages + count,
                max,
            },
            None => OpError::BacklogBytesFull {
                queue,
                before: before.bytes,
                after: self.bytes.saturating_add(bytes),
                max: self.limit.bytes_max.unwrap_or(u64::MAX),
            },
        }
    }
}

impl VhostState {
    /// Offers stored messages to a queue, and returns how many of the first it has taken. It refuses the rest.
    pub(super) fn admit(
        &mut self,
        id: QueueId,
        run: ReadyRun,
        due: Millis,
        admission: Admission,
        ctx: &mut Context,
    ) -> u64 {
        let is_overfull = admission == Admission::Partial && self.overfull_behind(id).is_some();
        let mut admitted = 0;

        while let Some(queue) = self.queues.get_mut(&id).expected() {
            let rest = run.part(admitted, run.count - admitted);
            let limit = queue.config.backlog;
            if is_overfull || (admission == Admission::Partial && queue.dead_letters_block_publishes()) {
                self.remove(id, Removed::Arriving(rest, admission), Cause::Refused, ctx);
                break;
            }

            let mut room = if admission.is_move() { Room::of(queue) } else { Room::for_publishes(queue) };
            let mut fitting = room.take(rest.count, rest.label.payload_bytes);
            if fitting > 0 && queue.unscreened().is_some() {
                fitting = rest.count;
            }

            let may_refuse = admission.may_be_refused_by(queue);
            if fitting > 0 {
                queue.enqueue(rest.part(0, fitting), due, ctx);
                admitted += fitting;
            } else if !self.make_room(id, ctx) {
                if limit.rejects_publishes() && may_refuse {
                    self.dead_letter_or_drop(
                        id,
                        Removed::Arriving(rest, admission),
                        DeathReason::BacklogFull.into(),
                        ctx,
                    );
                    break;
                }
                self.overfill(id, rest, due, ctx);
                admitted = run.count;
            }

            if admitted == run.count {
                break;
            }
        }
        admitted
    }

    /// Lets the earlier messages leave a queue whose limit counts only waiting messages. Returns whether any has left.
    pub(crate) fn make_room(&mut self, id: QueueId, ctx: &mut Context) -> bool {
        let queue = self.queues.get(&id).filter(|queue| queue.config.backlog.excludes_leased);
        let Some(before) = queue.map(Queue::counted_messages) else { return false };

        ctx.touch_queue(id);
        self.update_queue(id, ctx);
        if !ctx.grant_budget.is_exhausted() {
            self.expire_messages_until(id, ctx.now.after(TTL_MIN), ctx);
        }
        self.queues.get(&id).is_some_and(|queue| queue.counted_messages() < before)
    }

    /// Adds messages beyond the limit, which then evicts others.
    fn overfill(&mut self, id: QueueId, run: ReadyRun, due: Millis, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };

        queue.enqueue(run, due, ctx);
        if queue.config.backlog.excludes_leased {
            self.update_queue(id, ctx);
        }
    }

    /// If `id` holds the delayed messages of a topic, a destination of that topic which [is overfull](Queue::is_overfull).
    fn overfull_behind(&self, id: QueueId) -> Option<&Queue> {
        if self.overfull.is_empty() || self.queue_config(id)?.queue_type != QueueType::Delay {
            return None;
        }

        let mut topics = self.reachable_topics(self.dead_letter_topic(id)?);
        let found = topics.find_map(|topic| {
            self.overfull.iter().find(|id| topic.routes_by_name() || topic.bindings.contains_key(id))
        });
        self.queues.get(found?)
    }

    /// Adds a publish to a projection.
    ///
    /// # Errors
    /// `BACKLOG_FULL` if a queue would refuse one of the messages.
    pub(crate) fn project_publish(
        &self,
        publish: &PublishView<'_>,
        routing: &RoutingPlan,
        projection: &mut Projection,
        now: Millis,
    ) -> Result<(), OpError> {
        let mut arrivals = Arrivals::new(publish.runs, routing, now);
        projection.bytes += u64::from(publish.fragment_bytes);

        for route in routing.topics.iter().flat_map(|reached| &reached.routes) {
            let Some(queue) = self.queues.get(&route.queue).expected() else { continue };
            // One device must not stop a topic for all others.
            if queue.mqtt.is_some() {
                continue;
            }
            refuse_if!(queue.dead_letters_block_publishes(), OpError::DeadLettersFull(queue.name.clone()));
            if let Some(overfull) = self.overfull_behind(queue.id) {
                return Err(Room::of(overfull).refusal(overfull, route.messages.count, 0));
            }

            let limit = queue.config.backlog;
            let can_refuse = limit.rejects_publishes() || projection.forbids_eviction;
            if !can_refuse || simulation::bug_enabled("a full backlog accepts publishes") {
                continue;
            }

            let room = projection.rooms.entry(queue.id).or_insert_with(|| Room::for_publishes(queue));
            let delivered = projection.delivered.entry(queue.id).or_default();
            let credit = self.free_credit(queue, *delivered + route.messages.count, projection.bytes, now);

            let parts = arrivals.of(route.messages, queue, None, &self.mqtt);
            for arrival in parts.iter().filter(|arrival| queue.skips(arrival, now).is_none()) {
                let label = arrival.label;
                let mut staying = arrival.messages.count;
                if limit.excludes_leased
                    && arrival.due <= now
                    && room.clone().take(1, label.payload_bytes) == 1
                {
                    let taken = staying.min(credit.saturating_sub(*delivered));
                    *delivered += taken;
                    staying = if label.expires == now.after(TTL_MIN) { 0 } else { staying - taken };
                }

                let refused = staying - room.take(staying, label.payload_bytes);
                if refused > 0 {
                    simulation::reached("publish refused for a full backlog");
                    return Err(room.refusal(queue, refused, label.bytes_of(refused)));
                }
            }
        }
        Ok(())
    }

    /// Adds a settlement to a projection. The consumer must hold the leases.
    pub(crate) fn project_settlement(
        &self,
        consumer: ConsumerId,
        settlement: &Settlement,
        projection: &mut Projection,
    ) {
        let queue = self.consumers.get(&consumer).and_then(|c| self.queues.get(&c.queue));
        let Some(queue) =
            queue.filter(|s| s.config.backlog.rejects_publishes() && settlement.verdict != Verdict::Extend)
        else {
            return;
        };
        let room = projection.rooms.entry(queue.id).or_insert_with(|| Room::for_publishes(queue));

        for position in self.candidate_leases(consumer, settlement.first, settlement.last) {
            let Some(lease) = queue.leases.get(&position) else { continue };
            let end = settlement.last.saturating_add(1).min(position + lease.count);
            let count = end.saturating_sub(settlement.first.max(position));

            let is_requeued =
                settlement.verdict.keeps_message(&queue.config, lease.label.attempts_used(lease.attempt));

            let change = match (room.limit.excludes_leased, is_requeued) {
                (true, true) => u64::saturating_add,
                (false, false) => u64::saturating_sub,
                _ => continue,
            };
            room.messages = change(room.messages, count);
            room.bytes = change(room.bytes, lease.label.bytes_of(count));
        }
    }
}
