//! Moves dead letters and due messages to their destinations, by the routing keys and headers that the leader has read.
//!
//! The receiving topic gets blocks that refer to the original payloads. Payloads are not copied.

use crate::context::{Context, Receipt};
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::provenance::Death;
use crate::op::DeadLetterRun;
use crate::op::applied::{Answer, Reply};
use crate::op::publishes::{RunView, Runs};
use crate::vhost::{
    Admission, Block, Content, CycleEnd, DeadRun, Destination, Guarantee, Messages, MoveState, NewIds, Queue,
    Room, RoutingPlan, Source, VhostState,
};
use quorate_topology::QueueType;
use quorate_types::{QueueId, TopicId, simulation};

/// Dead letters that are in one block, and that are all routed alike.
struct Part<'a> {
    source: QueueId,
    number: u64,
    dead: DeadRun,
    destination: Destination,
    read: &'a DeadLetterRun,
}

/// The first messages of a part, as their destination would store and route them.
struct Plan {
    block: Block,
    routing: RoutingPlan,
    steps: u64,
    /// Whether a route forms a cycle at whose end a queue keeps the messages as dead letters.
    is_kept: bool,
}

impl VhostState {
    /// Moves dead letters within the entry's budget. Skips those whose turn has not come. The leader proposes the rest again.
    pub(crate) fn move_dead_letters(
        &mut self,
        id: QueueId,
        runs: &[DeadLetterRun],
        ctx: &mut Context,
    ) -> Reply {
        self.retry_rerouted(ctx);

        'runs: for read in runs {
            let mut number = read.first;

            while let Some(part) = self.next_part(id, number, read) {
                number = part.number;
                let moved = ctx.spend().then(|| self.move_part(part, ctx)).flatten();

                let Some(count) = moved.filter(|_| ctx.steps_left() > 0) else { break 'runs };
                number += count;
            }
        }

        // A deleted queue waits for its last pending dead letter.
        if self.queues.get(&id).is_some_and(Queue::is_deleting) {
            self.start_purge(id, ctx);
        }
        Ok(Answer::Done)
    }

    /// The topic to which a dead letter moves, if both exist.
    pub(crate) fn destination_of(&self, id: QueueId, number: u64) -> Option<TopicId> {
        let (_, dead) = self.queues.get(&id)?.dead_letters().runs().containing(number)?;

        self.topic_names.get(dead.destination.as_ref()?.address.topic.as_str())
    }

    /// The first dead letters of `read` from the number `from` on, if it is their turn.
    fn next_part<'a>(&self, source: QueueId, from: u64, read: &'a DeadLetterRun) -> Option<Part<'a>> {
        let dead_letters = self.queues.get(&source)?.dead_letters();
        let (number, dead) =
            dead_letters.next_in(from, read.first.saturating_add(read.count.checked_sub(1)?))?;

        let can_continue = match dead.state {
            MoveState::Pending => true,
            MoveState::Blocked(awaited) => !self.queues.get(&awaited).is_some_and(Queue::is_full),
            MoveState::Unrouted | MoveState::Kept | MoveState::Withheld => false,
        };
        let oldest = dead_letters.in_state(dead.state).next().filter(|_| can_continue);
        dead_letters.untried_runs().next().or(oldest).filter(|(next, _)| *next == number)?;

        let in_block =
            self.topics.get(&dead.run.topic)?.split_by_block(dead.run.offset, dead.run.count).next()?;
        Some(Part {
            source,
            number,
            dead: dead.part(0, in_block.count),
            destination: dead.destination?,
            read,
        })
    }

    /// Moves the first messages of a part, or lets them wait, and returns their number. `None` if the leader must read them
    /// again, because a new binding or limit needs more than its proposal has.
    fn move_part(&mut self, part: Part<'_>, ctx: &mut Context) -> Option<u64> {
        let guarantee = part.destination.guarantee;
        let Some(first) = self.plan(&part, 1, guarantee == Guarantee::Due, ctx) else {
            return self.handle_unrouted(part, ctx);
        };
        if first.routing.depends_on_content && part.read.content.is_none() {
            return None;
        }

        let must_arrive = guarantee == Guarantee::AtLeastOnce || first.block.needs_route();
        let needs_route = must_arrive && !self.is_stored_by(&first, part.read);
        if needs_route && !self.is_stored_after_delay(&part, &first, ctx) {
            return if guarantee == Guarantee::Due {
                self.hold(part, MoveState::Unrouted, ctx)
            } else {
                self.handle_unrouted(part, ctx)
            };
        }

        // A single message has no limit on its work, as in a publish.
        let mut count = part.dead.run.count.min(ctx.steps_left() / first.steps).max(1);

        if guarantee == Guarantee::AtLeastOnce {
            // The queues before the awaited one had room at the last attempt.
            let awaited = first.routing.queues().position(|id| part.dead.state == MoveState::Blocked(id));
            let needed_session = self.needed_session(&first, part.read);
            for (index, id) in first.routing.queues().enumerate() {
                let is_session = self.queues.get(&id).is_some_and(|queue| queue.mqtt_session().is_some());
                if !self.is_cycle(&first.block, id) && (!is_session || needed_session == Some(id)) {
                    count = self.room_for(&part, id, count, Some(index) < awaited && !is_session, ctx)?;
                }
                if count == 0 {
                    simulation::reached("dead letter waits for room");
                    return self.hold(part, MoveState::Blocked(id), ctx);
                }
            }
        }

        let Plan { mut block, routing, .. } =
            if count == 1 { first } else { self.plan(&part, count, guarantee == Guarantee::Due, ctx)? };
        block.update_death(|death| death.needs_route = needs_route);
        ctx.receipt = Receipt::default();
        let removals_before = ctx.removals;
        if simulation::bug_enabled("a dead letter is lost") {
            ctx.receipt.record_taken(count);
        } else {
            simulation::reached("dead letter stored");
            let runs = [run_of(&block, part.read)];
            self.append_and_forward(
                Source::Stored(part.dead.run.first_message()),
                Runs::Listed(&runs),
                block.clone(),
                &routing,
                Admission::Move(guarantee),
                ctx,
            );
        }

        // The messages of a part share their ID. A destination that knows it has their original, so nothing is lost.
        if ctx.removals.of(Cause::Duplicate) > removals_before.of(Cause::Duplicate) {
            ctx.receipt.record_taken(count);
        }

        // A message that no destination has taken ends as `not_taken`, and must not count for its destination too.
        ctx.removals.uncount_arrivals(&removals_before, count.saturating_sub(ctx.receipt.taken));
        self.finish(&part, count, ctx)
    }

    fn is_stored_by(&self, plan: &Plan, read: &DeadLetterRun) -> bool {
        self.is_retained_by(plan) || self.storing_queues(plan, read).next().is_some()
    }

    /// Whether the messages are stored even if no queue delivers them.
    fn is_retained_by(&self, plan: &Plan) -> bool {
        plan.is_kept || self.router().reaches_retention(&plan.routing)
    }

    /// The queues that would store the messages. A delay does not count. An MQTT subscription counts only if it would take
    /// and acknowledge them.
    fn storing_queues<'a>(
        &'a self,
        plan: &'a Plan,
        read: &'a DeadLetterRun,
    ) -> impl Iterator<Item = &'a Queue> {
        let RunView { routing_key, options, .. } = run_of(&plan.block, read);
        let queues = plan.routing.queues().filter_map(|id| self.queues.get(&id));

        queues
            .filter(|queue| {
                queue.config().queue_type != QueueType::Delay && !plan.block.is_cycle(queue.name())
            })
            .filter(|queue| !queue.misses_new_messages())
            .filter(move |queue| {
                !queue.config().queue_type.is_mqtt() || self.mqtt.needs_ack(queue, routing_key, options)
            })
    }

    /// A full MQTT session misses dead letters. If nothing but sessions would store them, they wait for this one.
    fn needed_session(&self, plan: &Plan, read: &DeadLetterRun) -> Option<QueueId> {
        let best = self
            .storing_queues(plan, read)
            .min_by_key(|queue| (queue.mqtt_session().is_some(), queue.is_full(), !queue.has_consumers()))?;

        (best.mqtt_session().is_some() && !self.is_retained_by(plan)).then_some(best.id())
    }

    /// Whether the plan delays the messages, and the present bindings would store them afterwards.
    fn is_stored_after_delay(&self, part: &Part<'_>, plan: &Plan, ctx: &mut Context) -> bool {
        let mut configs = plan.routing.queues().filter_map(|id| self.queue_config(id));

        configs.any(|config| config.queue_type == QueueType::Delay)
            && self.plan(part, 1, true, ctx).is_some_and(|later| self.is_stored_by(&later, part.read))
    }

    /// Routes the first `count` messages of a part. `None` if their topic does not exist.
    fn plan(&self, part: &Part<'_>, count: u64, skips_delays: bool, ctx: &mut Context) -> Option<Plan> {
        let Part { dead, destination, read, .. } = part;
        let topic = self.topic_names.get(destination.address.topic.as_str())?;
        let stored_in = self.topics.get(&dead.run.topic).expected()?;
        let is_due = destination.guarantee == Guarantee::Due;

        let mut block =
            stored_in.split_by_block(dead.run.offset, count).next()?.reference(stored_in.name(), ctx.now)?;
        if !is_due {
            let death = self.queues.get(&part.source)?.death_of(dead, &destination.address, &self.topics)?;
            block.add_death(Death { at: ctx.now, ..death }, dead.run.label);
        }
        if skips_delays {
            block.end_delay();
        }

        let runs = [run_of(&block, read)];
        let content = Content::Shared {
            message: read.content.as_deref().unwrap_or_default(),
            payload_bytes: read.payload_bytes,
        };
        let mut new_ids = is_due.then(NewIds::new);
        let messages = Messages::new(Runs::Listed(&runs), content)
            .after_delay(block.is_after_delay())
            .deduplicated(new_ids.as_mut(), ctx.now);

        let mut steps_left = u64::MAX;
        let routing = self.router().route_within(topic, messages, &mut steps_left).expected()?;
        let steps = u64::MAX - steps_left;
        ctx.count_steps(steps);

        let is_kept =
            routing.queues().any(|id| self.cycle_end(&block, id, ctx).and_then(CycleEnd::keeper).is_some());
        Some(Plan { block, routing, steps, is_kept })
    }

    /// How many of `count` messages may enter a queue. Unless that is full, one message may exceed its limit in bytes.
    ///
    /// If the queue `had_room` while the messages waited for another, one may exceed its limit. Newer messages could otherwise keep
    /// the two queues full by turns, forever.
    fn room_for(
        &mut self,
        part: &Part<'_>,
        id: QueueId,
        count: u64,
        had_room: bool,
        ctx: &mut Context,
    ) -> Option<u64> {
        let oldest_blocked =
            self.queues.get(&part.source)?.dead_letters().in_state(MoveState::Blocked(id)).next();
        if oldest_blocked.is_some_and(|(number, _)| number < part.number) {
            return Some(0);
        }
        if !self.queue_config(id)?.backlog.rejects_publishes() {
            return Some(count);
        }

        let (queue, mut tables) = self.queue_with_tables(id)?;
        queue.make_room(1, &mut tables, ctx);
        if queue.tracks_bytes() && part.read.payload_bytes.is_none() {
            return None;
        }

        let is_closed = queue.is_full() && !(had_room && queue.is_barely_full());
        Some(if is_closed { 0 } else { Room::of(queue).take(count, part.read.payload_bytes).max(1) })
    }

    fn handle_unrouted(&mut self, mut part: Part<'_>, ctx: &mut Context) -> Option<u64> {
        simulation::reached("dead-letter topic stores nothing");

        match part.destination.guarantee {
            Guarantee::AtMostOnce | Guarantee::Due => {
                ctx.receipt = Receipt::default();
                self.finish(&part, part.dead.run.count, ctx)
            }
            Guarantee::AtLeastOnce => match self.queues.get(&part.source)?.destination() {
                Some(corrected) if corrected.address != part.destination.address => {
                    part.destination.address = corrected.address;
                    self.move_part(part, ctx)
                }
                _ => self.hold(part, MoveState::Unrouted, ctx),
            },
        }
    }

    /// Leaves all messages of a part in their queue.
    fn hold(&mut self, part: Part<'_>, state: MoveState, ctx: &mut Context) -> Option<u64> {
        let Part { source, number, dead, destination, .. } = part;
        let count = dead.run.count;

        let (queue, mut tables) = self.queue_with_tables(source)?;
        queue.hold_dead_letters(number, DeadRun { state, ..dead }, destination, &mut tables, ctx)?;

        if let MoveState::Blocked(awaited) = state {
            self.moves.update_room(awaited, self.queues.get(&awaited));
        }
        Some(count)
    }

    /// Removes the first `count` messages of a part from their queue.
    fn finish(&mut self, part: &Part<'_>, count: u64, ctx: &mut Context) -> Option<u64> {
        let (queue, mut tables) = self.queue_with_tables(part.source)?;

        queue.finish_move(part.number, count, &mut tables, ctx);
        Some(count)
    }
}

/// The routing key and the options with which the messages of a block are routed.
fn run_of<'a>(block: &'a Block, read: &'a DeadLetterRun) -> RunView<'a> {
    let replaced = block.death().and_then(|death| death.next_address.routing_key.as_ref());

    RunView {
        routing_key: replaced.map_or(read.routing_key.as_str(), |routing_key| routing_key.as_str()),
        count: block.count,
        options: if block.is_dead_letter() { read.options.of_dead_letter() } else { read.options },
    }
}
