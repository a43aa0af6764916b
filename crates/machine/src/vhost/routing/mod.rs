//! Routing: computes which topics and queues receive the messages of a publish. The result is computed once,
//! before any state changes, and is used both to check and to store the publish.
//!
//! A message follows only the bindings that it matches. A topic receives it once, even if several paths or a cycle lead there.
//! A queue also receives it once: see [`copies`].
//!
//! The messages of a publish are numbered from 0. They are routed in runs that have the same routing key and
//! options, unless a topic needs their headers.
//!
//! The cost of routing is counted in steps, which are limited so that one publish cannot stall the state
//! machine.

pub(super) mod admission;
mod arrivals;
pub(super) mod binding_cost;
pub(super) mod binding_index;
mod copies;
pub(super) mod cycles;
mod discards;
pub(super) mod estimate;
mod forwarding;
mod guarantees;
mod hash;
pub(super) mod messages;
pub(super) mod range_set;
pub(super) mod room;
pub(super) mod routing_key_index;
mod select;
mod shapes;

use super::topic::names::TopicNames;
use super::{Queue, Topic, VhostState};
use crate::boxed_map::BoxedMap;
use crate::expected::Expected;
use crate::op::publishes::Runs;
use arrivals::{ComparedIds, UsedOptions};
use copies::SharedRoute;
use messages::Messages;
use quorate_topology::TopicConfig;
use quorate_types::{QueueId, QueueName, TopicId, simulation};
use range_set::{MessageRange, difference, run_starts, union, union_by_target};
use routing_key_index::Target;
use select::Selection;
use std::collections::BTreeMap;
use std::time::Duration;

/// Cost in steps of adding messages to a queue or storing them in a topic. Matching a filter is one step.
/// Measured: about 500 ns against 50 ns.
pub(crate) const STEPS_PER_ROUTE: u64 = 10;

/// Cost in steps of creating or removing one binding.
pub(crate) const STEPS_PER_BINDING: u64 = 20;

/// Computes routes from the topics and queues of a virtual host, which it only reads.
#[derive(Clone, Copy)]
pub(crate) struct Router<'a> {
    topics: &'a BTreeMap<TopicId, Topic>,
    topic_names: &'a TopicNames,
    queues: &'a BoxedMap<QueueId, Queue>,
    queue_names: &'a BTreeMap<QueueName, QueueId>,
    any_queue_tracks_bytes: bool,
}

/// Consecutive messages of a publish that go to one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) queue: QueueId,
    pub(crate) messages: MessageRange,
}

/// The routing of a publish in one topic that it reaches.
#[derive(Clone, Debug)]
pub(crate) struct TopicRouting {
    pub(crate) topic: TopicId,
    /// The messages that the topic receives.
    pub(crate) received: Vec<MessageRange>,
    /// The messages for each queue, ordered by queue. Includes queues that are being backfilled.
    pub(crate) routes: Vec<Route>,
    /// The messages that the topic forwards to other topics, and its `second_copies`. They do not count as unrouted.
    pub(crate) forwarded: Vec<MessageRange>,
    /// The topics to which it forwards messages.
    destinations: Vec<(TopicId, MessageRange)>,
    /// The messages that this topic [discards](discards). Empty unless a message ID meets a window.
    discarded: Vec<MessageRange>,
    /// The routes that were left out, because the queue receives those messages through another topic. Ordered
    /// by queue.
    second_copies: Vec<Route>,
    /// The routes whose messages a backfill from another topic may route too.
    shared: Vec<SharedRoute>,
}

/// All topics that a publish reaches, starting with its own. The others are in the order of their creation.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoutingPlan {
    pub(crate) topics: Vec<TopicRouting>,
    options: UsedOptions,
    /// The size of each payload. Empty unless a queue needs them.
    sizes: Vec<u32>,
    has_mixed_sizes: bool,
    /// The delay of each message. Empty unless a topic has delays.
    delays: Vec<Duration>,
    /// The messages that a topic has skipped, because it knows their IDs.
    duplicates: Vec<(TopicId, MessageRange)>,
    /// The IDs that queues with a window compare.
    compared_by_queues: ComparedIds,
    /// The messages that return to their publisher, because they are mandatory and reach no queue or stream.
    returned: Vec<MessageRange>,
    /// Whether a topic has read the headers or properties of the messages.
    pub(crate) depends_on_content: bool,
}

/// The messages that one topic has routed so far.
#[derive(Default)]
struct Visit {
    received: Vec<MessageRange>,
    selected: Selection,
    forwarded: Vec<(TopicId, MessageRange)>,
}

impl Route {
    /// Splits routes that are ordered by queue into the routes of each queue.
    pub(crate) fn by_queue(routes: &[Self]) -> impl Iterator<Item = (QueueId, &[Self])> {
        routes.chunk_by(|a, b| a.queue == b.queue).map(|own| (own[0].queue, own))
    }
}

impl TopicRouting {
    /// `selected` must be sorted by target.
    fn new(
        topic: TopicId,
        received: Vec<MessageRange>,
        selected: &[(Target, MessageRange)],
        destinations: Vec<(TopicId, MessageRange)>,
    ) -> Self {
        let mut routes = Vec::new();
        for &(target, messages) in selected {
            if let Target::Queue(queue) = target {
                routes.push(Route { queue, messages });
            }
        }

        Self {
            topic,
            received,
            routes,
            forwarded: union(destinations.iter().map(|(_, range)| *range).collect()),
            destinations,
            discarded: Vec::new(),
            second_copies: Vec::new(),
            shared: Vec::new(),
        }
    }
}

impl RoutingPlan {
    /// The routing of `count` messages to a topic without bindings.
    pub(crate) fn without_bindings(topic: TopicId, count: u64) -> Self {
        let only = TopicRouting::new(topic, vec![MessageRange::all(count)], &[], Vec::new());
        Self { topics: vec![only], ..Self::default() }
    }

    /// All messages that go to at least one queue, or whose originals did.
    pub(crate) fn routed(&self) -> Vec<MessageRange> {
        let routed = self.topics.iter().flat_map(|reached| &reached.routes).map(|route| route.messages);

        union(routed.chain(self.duplicates.iter().map(|(_, range)| *range)).collect())
    }

    /// The queues that receive a message, once for each route.
    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.topics.iter().flat_map(|reached| &reached.routes).map(|route| route.queue)
    }

    /// The number of queues that receive a message, once for each topic through which they do.
    pub(crate) fn fan_out(&self) -> u64 {
        self.topics.iter().map(|reached| Route::by_queue(&reached.routes).count() as u64).sum()
    }

    /// The number of queues that receive all `count` messages of the publish.
    pub(crate) fn common_fan_out(&self, count: u64) -> u64 {
        let routes = self.topics.iter().flat_map(|reached| &reached.routes);

        routes.filter(|route| route.messages.count == count).count() as u64
    }

    /// Whether a topic holds one of the messages back.
    pub(crate) fn has_delays(&self) -> bool {
        self.delays.iter().any(|delay| !delay.is_zero())
    }

    /// Whether the result needs the bytes of the messages.
    pub(crate) fn has_read_messages(&self) -> bool {
        self.depends_on_content || !self.sizes.is_empty()
    }

    fn payload_bytes(&self, message: u64) -> Option<u32> {
        self.sizes.get(usize::try_from(message).ok()?).copied()
    }

    fn delay(&self, message: u64) -> Duration {
        usize::try_from(message).ok().and_then(|index| self.delays.get(index)).copied().unwrap_or_default()
    }
}

impl VhostState {
    pub(crate) fn router(&self) -> Router<'_> {
        Router {
            topics: &self.topics,
            topic_names: &self.topic_names,
            queues: &self.queues,
            queue_names: &self.queue_names,
            any_queue_tracks_bytes: self.config_counts.tracking_bytes > 0,
        }
    }

    /// The most steps that one more message can add to a publish to this topic. A caller that combines messages into one
    /// publish stays within [`quorate_types::Limits::steps_max`] by adding up these bounds.
    ///
    /// Takes time for each topic to which this one forwards, but not for bindings to queues. A message can take more steps
    /// if it has very many headers. Add [`Self::publish_steps_per_word_bound`] for each word of its routing keys.
    pub fn publish_steps_per_message_bound(&self, topic: &str) -> u64 {
        self.topic_names.get(topic).map_or(STEPS_PER_ROUTE, |id| self.router().routing_steps_bound(id, 1))
    }

    /// The most steps that each word of a routing key can add to a publish to this topic.
    pub fn publish_steps_per_word_bound(&self, topic: &str) -> u64 {
        self.topic_names
            .get(topic)
            .map_or(0, |id| self.router().reachable_topics(id).map(Topic::steps_per_word_bound).sum())
    }

    /// A number that grows with each new binding and each deleted topic. A publisher must look its topics up again
    /// when it has changed.
    pub fn routing_revision(&self) -> u64 {
        let deleted_topics = self.last_topic_id.saturating_sub(self.topic_names.len() as u64);

        self.last_binding + deleted_topics
    }
}

impl Router<'_> {
    /// Computes the routing of a publish to the topic `source`, and subtracts the steps for computing it and storing the
    /// messages from `steps_left`. If they do not suffice, returns `None` and sets `steps_left` to 0.
    pub(crate) fn route_within(
        &self,
        source: TopicId,
        mut messages: Messages<'_>,
        steps_left: &mut u64,
    ) -> Option<RoutingPlan> {
        take_steps(steps_left, 1)?;
        let runs = messages.runs;
        let count = runs.counts().map(u64::from).sum();
        let all_messages = vec![MessageRange::all(count)];

        let topics = match self.topics.get(&source) {
            Some(topic) if self.forwards(topic) => {
                self.follow_bindings(source, all_messages, &mut messages, steps_left)?
            }
            Some(topic) => {
                let selected = self.select(topic, &mut messages, &all_messages, steps_left)?;
                vec![TopicRouting::new(source, all_messages, &selected, Vec::new())]
            }
            None => Vec::new(),
        };

        let mut routes = topics.iter().flat_map(|reached| &reached.routes);
        let needs_sizes = self.any_queue_tracks_bytes
            && routes.any(|route| self.queues.get(&route.queue).is_some_and(Queue::tracks_bytes));
        let sizes = if needs_sizes { messages.payload_sizes() } else { Vec::new() };

        let mut routing = RoutingPlan {
            topics,
            has_mixed_sizes: sizes.windows(2).any(|pair| pair[0] != pair[1]),
            options: UsedOptions::of(runs),
            sizes,
            depends_on_content: messages.was_content_read(),
            compared_by_queues: messages.compared_by_queues(self.topics.get(&source)),
            delays: messages.delays,
            duplicates: messages.duplicates,
            returned: Vec::new(),
        };
        if messages.is_mandatory {
            routing.returned = self.unroutable(&routing, count);
        }

        self.find_discarded(&mut routing, runs, steps_left)?;
        self.count_storage_steps(&routing, runs, steps_left)?;
        Some(routing)
    }

    /// Whether a topic can forward messages to other topics.
    pub(crate) fn forwards(&self, topic: &Topic) -> bool {
        topic.bound_topics().len() > 0
            || topic.config().alternate_topic.is_some()
            || (topic.routes_by_name() && !self.topic_names.streams().is_empty())
    }

    /// The alternate topic, if one is configured and exists.
    fn alternate_topic_id(&self, config: &TopicConfig) -> Option<TopicId> {
        config.alternate_topic.as_ref().and_then(|name| self.topic_names.get(name.as_str()))
    }

    /// Routes messages in `source`, and in each topic that they reach from there.
    fn follow_bindings(
        &self,
        source: TopicId,
        all_messages: Vec<MessageRange>,
        messages: &mut Messages<'_>,
        steps_left: &mut u64,
    ) -> Option<Vec<TopicRouting>> {
        let mut pending = BTreeMap::from([(source, all_messages)]);
        let mut visits: BTreeMap<TopicId, Visit> = BTreeMap::new();

        while let Some((id, arrived)) = pending.pop_first() {
            let Some(topic) = self.topics.get(&id).expected() else { continue };
            let visit = visits.entry(id).or_default();
            take_steps(steps_left, 1 + visit.received.len() as u64)?;

            let is_repeated = simulation::bug_enabled("a message forwarded by two paths is stored twice");
            let new = if is_repeated { arrived } else { difference(&union(arrived), &visit.received) };
            let new = if id == source { new } else { messages.without_duplicates(topic, new, steps_left)? };
            let selected = self.select(topic, messages, &new, steps_left)?;

            for (to, range) in self.forwarded_by(topic, &new, &selected) {
                visit.forwarded.push((to, range));
                pending.entry(to).or_default().push(range);
            }
            visit.selected.extend(selected);
            visit.received.extend(new);
            if !is_repeated {
                visit.received = union(std::mem::take(&mut visit.received));
            }
        }

        let mut topics = Vec::with_capacity(visits.len());
        for (id, Visit { received, selected, forwarded }) in
            visits.remove_entry(&source).into_iter().chain(visits)
        {
            topics.push(TopicRouting::new(
                id,
                received,
                &union_by_target(selected),
                union_by_target(forwarded),
            ));
        }

        self.remove_second_copies(&mut topics, steps_left)?;
        Some(topics)
    }

    /// The messages that a topic sends to other topics: by its bindings, or because they match none.
    fn forwarded_by(
        &self,
        topic: &Topic,
        received: &[MessageRange],
        selected: &Selection,
    ) -> Vec<(TopicId, MessageRange)> {
        let mut forwarded = Vec::new();
        for &(target, range) in selected {
            if let Target::Topic(to) = target {
                forwarded.push((to, range));
            }
        }

        if let Some(alternate) = self.alternate_topic_id(topic.config()) {
            let matched = union(selected.iter().map(|(_, range)| *range).collect());
            forwarded.extend(difference(received, &matched).into_iter().map(|range| (alternate, range)));
        }
        forwarded
    }

    /// Counts the steps for storing the messages: for each route, the most runs that it can become.
    fn count_storage_steps(&self, routing: &RoutingPlan, runs: Runs<'_>, steps_left: &mut u64) -> Option<()> {
        let mut starts: Option<Vec<u64>> = None;

        for TopicRouting { received, routes, .. } in &routing.topics {
            let mut pieces = received.len() as u64;
            for Route { queue, messages } in routes {
                pieces += match self.queues.get(queue) {
                    Some(queue) if routing.splits_for(queue) => messages.count,
                    Some(queue) if routing.options.matter_to(queue) => {
                        let starts = starts.get_or_insert_with(|| run_starts(runs));
                        let runs_up_to = |number: u64| starts.partition_point(|start| *start <= number);
                        (runs_up_to(messages.end() - 1) - runs_up_to(messages.start) + 1) as u64
                    }
                    _ => 1,
                };
            }
            take_steps(steps_left, pieces * STEPS_PER_ROUTE)?;
        }
        Some(())
    }
}

/// Subtracts steps from `steps_left`. If they do not suffice, returns `None` and sets `steps_left` to 0.
fn take_steps(steps_left: &mut u64, steps: u64) -> Option<()> {
    let is_enough = steps <= *steps_left;
    *steps_left = steps_left.saturating_sub(steps);
    is_enough.then_some(())
}
