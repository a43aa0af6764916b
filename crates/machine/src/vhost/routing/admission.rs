//! Admission: each queue decides for itself whether it takes a message. [`Room::take`] is the rule for publishes, dead
//! letters and redrives.
//!
//! The result is that of one message at a time: a message must fit, and then a consumer may take it or it may expire, before the
//! next one arrives. An all-or-nothing operation first asks every queue, in a [`Projection`].

use super::RoutingPlan;
use super::arrivals::{Arrival, Arrivals};
use super::cycles::CycleEnd;
use super::range_set::{MessageRange, discarded_ranges, union};
use super::room::Room;
use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::op::applied::Discarded;
use crate::op_error::refuse_if;
use crate::vhost::topic::StoredRoute;
use crate::vhost::{Guarantee, MessageIdRecord, Queue, ReadyRun, Removed, Target, Topic};
use crate::{DeathReason, OpError, PublishView, VhostState};
use quorate_topology::QueueType;
use quorate_types::{Millis, QueueId, simulation};
use std::collections::BTreeMap;
use std::time::Duration;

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
                queue.config().backlog.rejects_publishes() && queue.config().queue_type != QueueType::Quorum
            }
            Self::Move(Guarantee::AtLeastOnce) => queue.mqtt_session().is_some() && queue.is_full(),
            Self::Move(Guarantee::Due) | Self::Checked => false,
        }
    }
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

impl VhostState {
    /// Offers newly stored messages to their queues, in the order of `routes`. Returns the messages that any has refused.
    pub(super) fn enqueue_routes(
        &mut self,
        routes: &[StoredRoute],
        mut arrivals: Arrivals<'_>,
        admission: Admission,
        ctx: &mut Context,
    ) -> Vec<Discarded> {
        let mut refused = Vec::new();

        for stored in routes {
            if let Some(end) = stored.cycle_end {
                self.end_cycle(stored, end, &mut arrivals, admission, ctx);
                continue;
            }

            let StoredRoute { route, topic, offset, bytes, .. } = *stored;
            let queue_id = route.queue;
            let Some(queue) = self.queues.get_mut(&queue_id).expected() else { continue };
            if !admission.is_move() {
                queue.record_publish(ctx);
            }

            let routed_before = queue.counters().routed;

            let is_mqtt = queue.config().queue_type.is_mqtt();
            let start = start_of_reader(queue, || self.topics.get(&topic));

            // A full session misses the messages, and the publisher does not learn of it.
            let is_session = queue.mqtt_session().is_some();
            let admission = if is_session && !admission.is_move() { Admission::Partial } else { admission };

            for arrival in arrivals.of(route.messages, queue, &self.mqtt) {
                let Arrival { messages, label, due, id, .. } = *arrival;
                let offset = offset + (messages.start - route.messages.start);
                let run = ReadyRun { topic, offset, count: messages.count, attempts: 0, label };
                let queue =
                    (is_session || arrival.may_be_skipped()).then(|| self.queues.get(&queue_id)).flatten();
                let cause = queue.and_then(|queue| queue.skips(arrival, ctx.now));

                let skipped =
                    if cause.is_some() { run.count } else { start.saturating_sub(offset).min(run.count) };
                if skipped > 0
                    && let Some((queue, mut tables)) = self.queue_with_tables(queue_id).expected()
                {
                    let removed = Removed::Arriving(run.part(0, skipped), admission);
                    queue.remove(removed, cause.unwrap_or(Cause::Skipped), &mut tables, ctx);
                }
                if skipped == run.count {
                    continue;
                }

                let admitted = skipped
                    + self.admit(queue_id, run.part(skipped, run.count - skipped), due, admission, ctx);
                if let Some(rest) = MessageRange::between(messages.start + admitted, messages.end())
                    && !is_session
                {
                    refused.push(rest);
                }
                if id.is_some() && admitted > 0 {
                    self.remember_message_id(
                        Target::Queue(queue_id),
                        MessageIdRecord::new(id, offset, ctx),
                        ctx,
                    );
                }
            }

            if admission.is_move() || is_mqtt {
                self.record_taken(queue_id, routed_before, bytes, admission, ctx);
            }
        }

        discarded_ranges(&union(refused))
    }

    /// Drops or keeps the messages of a route that forms a cycle.
    fn end_cycle(
        &mut self,
        stored: &StoredRoute,
        end: CycleEnd,
        arrivals: &mut Arrivals<'_>,
        admission: Admission,
        ctx: &mut Context,
    ) {
        let StoredRoute { route, topic, offset, .. } = *stored;
        let id = end.keeper().unwrap_or(route.queue);
        let Some(queue) = self.queues.get(&id).expected() else { return };

        for &Arrival { messages, label, .. } in arrivals.of(route.messages, queue, &self.mqtt) {
            let offset = offset + (messages.start - route.messages.start);
            let run = ReadyRun { topic, offset, count: messages.count, attempts: 0, label };

            if let Some((queue, mut tables)) = self.queue_with_tables(id).expected() {
                end.apply(queue, run, admission, &mut tables, ctx);
            }
        }
    }

    fn record_taken(
        &mut self,
        id: QueueId,
        routed_before: u64,
        bytes: u64,
        admission: Admission,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let taken = queue.counters().routed - routed_before;

        if admission.is_move() {
            ctx.receipt.record_taken(taken);
        }
        if taken > 0 && queue.config().queue_type.is_mqtt() {
            queue.record_arrival(bytes);
        }
    }

    /// Offers stored messages to a queue, and returns how many of the first it has taken. It refuses the rest.
    fn admit(
        &mut self,
        id: QueueId,
        run: ReadyRun,
        due: Millis,
        admission: Admission,
        ctx: &mut Context,
    ) -> u64 {
        let is_overfull = admission == Admission::Partial && self.overfull_behind(id).is_some();
        let mut admitted = 0;

        while let Some((queue, mut tables)) = self.queue_with_tables(id).expected() {
            let rest = run.part(admitted, run.count - admitted);
            let limit = queue.config().backlog;
            if is_overfull || (admission == Admission::Partial && queue.dead_letters().block_publishes) {
                queue.remove(Removed::Arriving(rest, admission), Cause::Refused, &mut tables, ctx);
                break;
            }

            let mut room = if admission.is_move() { Room::of(queue) } else { Room::for_publishes(queue) };
            let fitting = room.take(rest.count, rest.label.payload_bytes);

            let may_refuse = admission.may_be_refused_by(queue);
            if fitting > 0 {
                queue.enqueue(rest.part(0, fitting), due, ctx);
                admitted += fitting;
            } else if !queue.make_room(rest.count, &mut tables, ctx) {
                if limit.rejects_publishes() && may_refuse {
                    if queue.evict_parked_for(&rest, &mut tables, ctx) {
                        continue;
                    }

                    let removed = Removed::Arriving(rest, admission);
                    queue.dead_letter_or_drop(removed, DeathReason::BacklogFull.into(), &mut tables, ctx);
                    break;
                }
                queue.overfill(rest, due, &mut tables, ctx);
                admitted = run.count;
            }

            if admitted == run.count {
                break;
            }
        }
        admitted
    }

    /// If `id` holds the delayed messages of a topic, a destination of that topic which [is overfull](Queue::is_overfull).
    fn overfull_behind(&self, id: QueueId) -> Option<&Queue> {
        if self.overfull.is_empty() || self.queue_config(id)?.queue_type != QueueType::Delay {
            return None;
        }

        let mut topics = self.router().reachable_topics(self.dead_letter_topic(id)?);
        let found = topics.find_map(|topic| {
            self.overfull.iter().find(|id| topic.routes_by_name() || topic.is_bound_to(**id))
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
        ctx: &Context,
    ) -> Result<(), OpError> {
        let now = ctx.now;
        let mut arrivals = Arrivals::new(publish.runs, routing, now);
        projection.bytes += u64::from(publish.fragment_bytes);

        for route in routing.topics.iter().flat_map(|reached| &reached.routes) {
            let Some(queue) = self.queues.get(&route.queue).expected() else { continue };
            // One device must not stop a topic for all others.
            if queue.mqtt_session().is_some() {
                continue;
            }
            refuse_if!(queue.dead_letters().block_publishes, OpError::DeadLettersFull(queue.name().clone()));
            if let Some(overfull) = self.overfull_behind(queue.id()) {
                return Err(Room::of(overfull).refusal(overfull, route.messages.count, 0));
            }

            let limit = queue.config().backlog;
            let can_refuse = limit.rejects_publishes() || projection.forbids_eviction;
            if !can_refuse || simulation::bug_enabled("a full backlog accepts publishes") {
                continue;
            }

            let room = projection.rooms.entry(queue.id()).or_insert_with(|| Room::for_publishes(queue));
            let delivered = projection.delivered.entry(queue.id()).or_default();
            let wanted = *delivered + route.messages.count;
            let credit = if ctx.version >= 3 && limit.rejects_publishes() {
                queue.burst_credit(&self.consumers, wanted, projection.bytes, ctx)
            } else {
                queue.free_credit(&self.consumers, wanted, projection.bytes, now)
            };

            let parts = arrivals.of(route.messages, queue, &self.mqtt);
            for arrival in parts.iter().filter(|arrival| queue.skips(arrival, now).is_none()) {
                let label = arrival.label;
                let mut staying = arrival.messages.count;
                if arrival.due <= now && room.clone().take(1, label.payload_bytes) == 1 {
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
}

/// The first offset that a queue wants. A reader of a stream can start at one that is not published yet.
fn start_of_reader<'a>(queue: &Queue, topic: impl FnOnce() -> Option<&'a Topic>) -> u64 {
    let stream = queue.is_stream_reader().then(topic).flatten();

    stream.and_then(|stream| stream.selections(queue.id()).next()).map_or(0, |(_, offsets)| offsets.start)
}
