//! Moves pending dead letters to their queue's dead-letter topic, by the routing keys and headers that the leader has read.
//!
//! The topic gets blocks that refer to the original payloads. Payloads are not copied.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::Outcome;
use crate::message::provenance::Death;
use crate::op::DeadLetterRun;
use crate::op::applied::{Answer, Reply};
use crate::op::publishes::{RunView, Runs};
use crate::shard::{Admission, Messages, MoveState, Queue, Room, RoutingPlan, Target, Topic};
use crate::shard::{Block, Content, DeadRun, Shard};
use quorate_topology::QueueType;
use quorate_types::{QueueId, TopicId, simulation};

/// Pending dead letters that are in one block, and have the same routing key and options.
struct Part {
    queue: QueueId,
    number: u64,
    dead_run: DeadRun,
}

impl Part {
    fn end(&self) -> u64 {
        self.number + self.dead_run.run.count
    }

    /// The topics and queues that an earlier attempt has reached.
    fn received_by(&self) -> &[Target] {
        match &self.dead_run.state {
            MoveState::Waiting(targets) => targets,
            MoveState::Kept | MoveState::Pending => &[],
        }
    }
}

/// The answer of the destinations of a part.
struct Capacity {
    /// Number of messages that fit into all destinations except the full ones.
    count: u64,
    full: Vec<Target>,
}

/// Why dead letters cannot be routed now.
enum Obstacle {
    /// Routing needs more steps than the operation has left.
    OutOfSteps,
    /// A binding needs their headers. It is newer than the leader's proposal.
    MissingContent,
}

impl Shard {
    /// Moves dead letters in the order of their numbers, within the entry's budget. Skips dead letters that are no longer
    /// pending. The leader proposes the rest again.
    pub(crate) fn move_dead_letters(
        &mut self,
        id: QueueId,
        runs: &[DeadLetterRun],
        ctx: &mut Context,
    ) -> Reply {
        let mut has_all_steps = true;

        'runs: for run in runs {
            while let Some(part) = self.first_pending_part(id, run) {
                if !ctx.spend() {
                    break 'runs;
                }

                match self.move_part(&part, run, ctx) {
                    Ok(()) => has_all_steps = false,
                    // No later operation would have more steps.
                    Err(Obstacle::OutOfSteps) if has_all_steps => {
                        self.hold_part(&part, MoveState::Kept, ctx);
                        break 'runs;
                    }
                    Err(Obstacle::OutOfSteps | Obstacle::MissingContent) => break 'runs,
                }
            }
        }

        // A deleted queue waits for its last pending dead letter.
        if self.queues.get(&id).is_some_and(|queue| queue.deleting) {
            self.start_purge(id, ctx);
        }

        Ok(Answer::Done)
    }

    /// The oldest pending dead letters of a queue, if they belong to `run`.
    fn first_pending_part(&self, id: QueueId, run: &DeadLetterRun) -> Option<Part> {
        let (number, dead_run) = self.queues.get(&id)?.dead_letters.pending_runs().next()?;
        let numbers = run.first..run.first.saturating_add(run.count);
        if !numbers.contains(&number) {
            return None;
        }

        // Of two messages with one ID, only the first may pass a topic.
        let count =
            if run.options.message_id.is_some() { 1 } else { dead_run.run.count.min(numbers.end - number) };
        let in_block =
            self.topics.get(&dead_run.run.topic)?.split_by_block(dead_run.run.offset, count).next()?;

        Some(Part { queue: id, number, dead_run: dead_run.part(0, in_block.count) })
    }

    /// Tries to move the first dead letters of a part, so that they are no longer pending.
    fn move_part(&mut self, part: &Part, read: &DeadLetterRun, ctx: &mut Context) -> Result<(), Obstacle> {
        let Some(queue) = self.queues.get(&part.queue).expected() else { return Ok(()) };
        let was_delayed = queue.config.queue_type == QueueType::Delay;
        // A message that has begun to wait continues to, even if the settings have changed since.
        let was_waiting = part.dead_run.state != MoveState::Pending;
        let must_arrive =
            (was_waiting || queue.retains_dead_letters() || queue.config.dead_letter_at_least_once)
                && !queue.deleting;
        let unrouted_state = state_without_destination(queue, part);
        let reason = part.dead_run.reason;

        let Some((topic, block)) = self.dead_letter_block(part, ctx) else {
            match unrouted_state {
                Some(state) => self.hold_part(part, state, ctx),
                None => self.finish_part(part, Outcome::dropped(reason), ctx),
            }
            return Ok(());
        };

        let replaced_routing_key = block.death().and_then(|death| death.next_address.routing_key.clone());
        let routing_key = replaced_routing_key
            .as_ref()
            .map_or(read.routing_key.as_str(), |routing_key| routing_key.as_str());
        let options = if block.is_dead_letter() { read.options.of_dead_letter() } else { read.options };
        let runs = [RunView { routing_key, count: block.count, options }];
        let runs = Runs::Listed(&runs);

        let mut routing = self.route_part(part, topic, runs, read, ctx)?;

        if let Some(state) =
            unrouted_state.filter(|_| self.retained_messages(&routing, runs, Some(&block)).is_empty())
        {
            // As in RabbitMQ, a message that could only continue a cycle does not begin to wait for another destination.
            let has_only_cycles = !routing.routed().is_empty();
            let state = if has_only_cycles && part.dead_run.state == MoveState::Pending {
                MoveState::Kept
            } else {
                state
            };

            simulation::reached("dead-letter topic stores nothing");
            self.hold_part(part, state, ctx);
            return Ok(());
        }

        let received_by = part.received_by();
        routing.leave_out(&self.with_later_queues(&routing, received_by));
        let Capacity { count, full } = if must_arrive {
            self.capacity(part, &routing, &block, read, ctx)
        } else {
            Capacity { count: block.count.into(), full: Vec::new() }
        };
        if count < block.count.into() {
            return self.move_part(&Part { dead_run: part.dead_run.part(0, count), ..*part }, read, ctx);
        }
        if !full.is_empty() {
            routing.leave_out(&self.with_passed_topics(&routing, &full, received_by));
        }

        let offset = self.topics.get(&topic).map_or(0, |topic| topic.next_offset);
        if !simulation::bug_enabled("a dead letter is lost") {
            simulation::reached("dead letter stored");
            self.append_and_forward(runs, block, &routing, Admission::Move, ctx);
        }

        if full.is_empty() {
            let outcome =
                if was_delayed { Outcome::Acked } else { Outcome::DeadLettered { reason, topic, offset } };
            self.finish_part(part, outcome, ctx);
        } else {
            self.wait_for_room(part, &routing, full, ctx);
        }
        Ok(())
    }

    fn route_part(
        &self,
        part: &Part,
        topic: TopicId,
        runs: Runs<'_>,
        read: &DeadLetterRun,
        ctx: &mut Context,
    ) -> Result<RoutingPlan, Obstacle> {
        let was_delayed =
            self.queue_config(part.queue).is_some_and(|config| config.queue_type == QueueType::Delay);
        let content = Content::Shared {
            message: read.content.as_deref().unwrap_or_default(),
            payload_bytes: read.payload_bytes,
        };

        // A retry must not count as a duplicate of the first attempt.
        let mut new_ids = (was_delayed && part.dead_run.state == MoveState::Pending).then(BTreeSet::new);
        let messages =
            Messages::new(runs, content).after_delay(was_delayed).deduplicated(new_ids.as_mut(), ctx.now);

        let routing = ctx
            .with_steps_left(|left| self.route_within(topic, messages, left))
            .ok_or(Obstacle::OutOfSteps)?;
        if routing.depends_on_content && read.content.is_none() {
            return Err(Obstacle::MissingContent);
        }
        Ok(routing)
    }

    /// Adds the queues that were bound to a retaining topic after it had stored the messages. It must not store them again.
    fn with_later_queues(&self, routing: &RoutingPlan, received_by: &[Target]) -> Vec<Target> {
        let has_one_topic = |id: &QueueId| self.queues.get(id).is_some_and(|queue| queue.topics.len() == 1);
        let later = routing
            .topics
            .iter()
            .filter(|reached| {
                self.retains(reached.topic)
                    && received_by.binary_search(&Target::Topic(reached.topic)).is_ok()
            })
            .flat_map(|reached| &reached.routes)
            .map(|route| route.queue)
            .filter(has_one_topic);

        BTreeSet::from_iter(later.map(Target::Queue).chain(received_by.iter().copied())).into_iter().collect()
    }

    fn retains(&self, topic: TopicId) -> bool {
        self.topics.get(&topic).is_some_and(Topic::has_retention)
    }

    fn wait_for_room(&mut self, part: &Part, routing: &RoutingPlan, full: Vec<Target>, ctx: &mut Context) {
        let received_by = BTreeSet::from_iter(part.received_by().iter().copied().chain(routing.targets()));
        self.hold_part(part, MoveState::Waiting(received_by.into_iter().collect()), ctx);

        if let Some(queue) = self.queues.get_mut(&part.queue) {
            queue.dead_letters.record_full(full);
        }
    }

    /// Asks the destinations that can refuse messages how many of a block they take.
    fn capacity(
        &mut self,
        part: &Part,
        routing: &RoutingPlan,
        block: &Block,
        read: &DeadLetterRun,
        ctx: &mut Context,
    ) -> Capacity {
        let mut capacity = Capacity { count: block.count.into(), full: Vec::new() };

        for route in routing.topics.iter().flat_map(|reached| &reached.routes) {
            let id = route.queue;
            if self.queues.get(&part.queue).is_some_and(|source| source.dead_letters.waits_for(id)) {
                capacity.full.push(Target::Queue(id));
                continue;
            }

            let limit =
                self.queues.get(&id).map(|destination| destination.config.backlog).unwrap_or_default();
            if !limit.rejects_publishes() || self.is_cycle(Some(block), id) {
                continue;
            }

            self.make_room(id, ctx);
            match self
                .queues
                .get(&id)
                .map_or(0, |destination| Room::of(destination).take(capacity.count, read.payload_bytes))
            {
                0 => capacity.full.push(Target::Queue(id)),
                count => capacity.count = count,
            }
        }
        capacity
    }

    /// The targets that an attempt leaves out: the `full` queues, and the topics that need not store the messages now.
    fn with_passed_topics(
        &self,
        routing: &RoutingPlan,
        full: &[Target],
        received_by: &[Target],
    ) -> Vec<Target> {
        let mut targets = BTreeSet::from_iter(full.iter().chain(received_by).copied());

        for reached in &routing.topics {
            let queues = reached.routes.iter().map(|route| Target::Queue(route.queue));

            if !self.retains(reached.topic) {
                targets.insert(Target::Topic(reached.topic));
            } else if queues.clone().any(|queue| targets.contains(&queue)) {
                // A replay would deliver each stored copy, so the topic waits until all of its queues have room.
                targets.extend(queues.chain([Target::Topic(reached.topic)]));
            }
        }
        targets.into_iter().collect()
    }

    /// The dead-letter topic, and the block to append to it. `None` if there is no such topic.
    fn dead_letter_block(&self, part: &Part, ctx: &Context) -> Option<(TopicId, Block)> {
        let run = part.dead_run.run;
        let queue = self.queues.get(&part.queue).expected()?;
        let source = self.topics.get(&run.topic).expected()?;
        let target = self.dead_letter_topic(queue.id)?;
        let death = Death { at: ctx.now, ..self.death_of(queue, &part.dead_run)? };

        let mut block =
            source.split_by_block(run.offset, run.count).next()?.reference(&source.name, ctx.now)?;
        if queue.config.queue_type != QueueType::Delay {
            block.add_death(death, run.label);
        }

        Some((target, block))
    }

    fn hold_part(&mut self, part: &Part, state: MoveState, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&part.queue).expected() else { return };

        queue.dead_letters.record_attempt(part.end(), false, ctx.now);
        queue.set_move_state(part.number, part.dead_run.run.count, state, ctx);
    }

    fn finish_part(&mut self, part: &Part, outcome: Outcome, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&part.queue).expected() else { return };
        queue.dead_letters.record_attempt(part.end(), true, ctx.now);
        queue.take_dead_letters(part.number, part.dead_run.run.count, ctx);

        self.release_messages((part.queue, (&part.dead_run.run).into()), outcome, u32::MAX, ctx);
    }
}

/// The next state of dead letters that match no binding. `None` if they are dropped.
fn state_without_destination(queue: &Queue, part: &Part) -> Option<MoveState> {
    let config = &queue.config;

    if queue.deleting || config.queue_type == QueueType::Delay {
        None
    } else if config.dead_letter_at_least_once && config.dead_letter_topic.is_some() {
        Some(MoveState::Waiting(part.received_by().into()))
    } else {
        // A message that was waiting is kept even if the policy that promised its arrival has been deleted.
        let was_waiting = part.dead_run.state != MoveState::Pending;
        (queue.retains_dead_letters() || was_waiting).then_some(MoveState::Kept)
    }
}
