//! The dead letters of all queues: where they are, which of them the leader must [move](super::queue::moves) next, and when
//! the waiting ones are tried again.

use super::{MoveState, PendingDeadLetters, PendingRun, Stall, VhostState};
use crate::context::Context;
use crate::message::provenance::Address;
use quorate_topology::{QueueType, Routing};
use quorate_types::{Millis, QueueId, QueueName, TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// The steps of finding out whether a change concerns one queue or topic.
const STEPS_PER_VISIT: u64 = 5;

impl VhostState {
    /// Names of up to `max` queues whose dead letters are at their limit.
    pub fn queues_at_dead_letter_limit(&self, max: usize) -> Vec<&QueueName> {
        let full = self.at_dead_letter_limit.iter().filter_map(|id| self.queues.get(id));
        full.map(|queue| queue.name()).take(max).collect()
    }

    /// The queue's dead-letter topic, if it has one and that topic exists.
    pub(crate) fn dead_letter_topic(&self, id: QueueId) -> Option<TopicId> {
        let name = self.queues.get(&id)?.config().dead_letter_topic.as_ref()?;
        self.topic_names.get(name.as_str())
    }

    /// Names of the topics that are the dead-letter topic of a queue, in ascending order.
    pub fn dead_letter_topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.config_counts.dead_letter_users.topics()
    }

    /// The sum of [`crate::TopicView::dead_letters`] over all topics.
    pub fn dead_letters_in_topics(&self) -> u64 {
        let topics = self.dead_letter_topic_names().filter_map(|name| self.find_topic(name.as_str()));

        topics.map(|topic| self.dead_letters_in_topic(topic)).sum()
    }

    /// Whether the leader has dead letters to move.
    pub fn has_pending_dead_letters(&self) -> bool {
        self.moves.has_work()
    }

    /// Whether a message that has died by `time` is on its way to this topic. Takes time for each queue with pending dead letters.
    pub fn is_moving_to(&self, topic: &TopicName, time: Millis) -> bool {
        let sources = self.moves.pending().iter().filter_map(|id| self.queues.get(id));
        let mut oldest = sources.filter_map(|queue| queue.dead_letters().in_state(MoveState::Pending).next());

        oldest.any(|(_, dead)| {
            dead.dead_lettered_at <= time
                && dead.destination.as_ref().is_some_and(|to| to.address.topic == *topic)
        })
    }

    /// The queues whose dead letters cannot leave, each with one reason.
    pub fn stalls(&self) -> impl Iterator<Item = (&QueueName, Stall)> {
        let queues = self.moves.stalled().iter().filter_map(|id| self.queues.get(id));

        queues.filter_map(|queue| Some((queue.name(), queue.stall(&self.queues)?)))
    }

    /// Up to `messages_max` dead letters of one queue that can move now. Starts with the first queue after `after` and
    /// wraps around, so that none starves.
    pub fn pending_dead_letters(
        &self,
        after: Option<QueueId>,
        messages_max: u64,
    ) -> Option<PendingDeadLetters> {
        let queue = self.queues.get(&self.moves.next_source(after)?)?;
        let chosen =
            queue.movable_runs(messages_max, &self.moves, &self.queues, &self.consumers, &self.topics);

        // A dead letter without a route can take the queue's present address instead of its own.
        let present = queue.destination();
        let destinations = chosen.iter().filter_map(|(_, dead)| dead.destination.as_ref()).chain(&present);
        let addresses = BTreeSet::from_iter(destinations.map(|destination| &destination.address));
        let mut topics = addresses.iter().filter_map(|address| self.topic_names.get(address.topic.as_str()));

        let needs_content = topics.any(|topic| self.router().may_route_by_content(topic));
        let were_delayed = queue.config().queue_type == QueueType::Delay;
        let runs = Vec::from_iter(chosen.iter().map(|(number, dead)| {
            let destination = dead.destination.as_ref().filter(|_| needs_content && !were_delayed);
            let death = destination.and_then(|to| queue.death_of(dead, &to.address, &self.topics));
            PendingRun {
                number: *number,
                topic: dead.run.topic,
                offset: dead.run.offset,
                count: dead.run.count,
                death: death.map(Box::new),
                is_redriven: dead.run.label.redriven.is_some(),
            }
        }));

        Some(PendingDeadLetters {
            queue: queue.id(),
            needs_content,
            needs_sizes: self.config_counts.tracking_bytes > 0,
            were_delayed,
            may_multiply: addresses.iter().any(|address| self.router().may_multiply(address)),
            blocks_consumers_since: runs
                .first()
                .filter(|_| queue.moves_block_consumers())
                .and_then(|run| self.topics.get(&run.topic)?.stored_at(run.offset)),
            runs,
        })
    }

    /// Starts a retry in each queue whose waiting dead letters this entry may have given other routes.
    pub(crate) fn retry_rerouted(&mut self, ctx: &mut Context) {
        let changes = std::mem::take(&mut ctx.rerouted_topics);
        let names = std::mem::take(&mut ctx.new_queues);
        if changes.is_empty() && names.is_empty() {
            return;
        }

        let topics = BTreeSet::from_iter(changes.iter().map(|(topic, _)| *topic));
        let rebound = self.rebound_queues(&changes).filter(|_| names.is_empty());
        let sources = self.moves.stalled().iter().chain(&ctx.changed_queues).chain(&ctx.changed_earlier);

        let mut steps = self.moves.stalled().len() as u64 * STEPS_PER_VISIT;
        let mut known: BTreeMap<&Address, bool> = BTreeMap::new();
        let mut affected = Vec::new();
        for queue in sources.filter_map(|id| self.queues.get(id)) {
            if rebound.as_ref().is_some_and(|rebound| !queue.dead_letters().depend_on(rebound)) {
                continue;
            }

            let mut addresses = queue.dead_letters().watched_addresses();
            if addresses.any(|address| {
                *known
                    .entry(address)
                    .or_insert_with(|| self.is_rerouted(address, &topics, &names, &mut steps))
            }) {
                affected.push(queue.id());
            }
        }

        ctx.count_steps(steps);
        for id in affected {
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.retry_moves(ctx);
            }
        }
    }

    /// The only queues that these changes add to routes or take from them. `None` if others can be affected too.
    fn rebound_queues(&self, changes: &BTreeSet<(TopicId, Option<QueueId>)>) -> Option<BTreeSet<QueueId>> {
        let queues = changes.iter().map(|(topic, queue)| {
            let config = self.topics.get(topic)?.config();
            queue.filter(|_| config.routing != Routing::Hash && config.alternate_topic.is_none())
        });

        queues.collect()
    }

    fn is_rerouted(
        &self,
        address: &Address,
        topics: &BTreeSet<TopicId>,
        new_queues: &[QueueName],
        steps: &mut u64,
    ) -> bool {
        let Some(first) = self.topic_names.get(address.topic.as_str()) else {
            return topics.iter().any(|id| self.topic_name(*id) == Some(&address.topic));
        };
        let may_be_named = new_queues
            .iter()
            .any(|name| address.routing_key.as_ref().is_none_or(|key| key.as_str() == name.as_str()));

        self.router()
            .reachable_topics(first)
            .inspect(|_| *steps += STEPS_PER_VISIT)
            .any(|topic| topics.contains(&topic.id()) || (may_be_named && topic.routes_by_name()))
    }
}
