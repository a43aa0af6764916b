//! Forwarding between topics. A topic forwards a message to each topic whose binding matches it, and sends messages
//! that match no binding to its *alternate topic*. Only subjects decide this: a binding that also compares headers
//! counts as a match if its filter matches.
//!
//! Forwarding happens in the same log entry that stores the messages. [`Routing`] says which topic receives which
//! messages. A downstream topic gets a [`Block`] that refers to the original payloads, which are not copied.

use super::range_set::{MessageRange, difference, intersection, starting_within, union};
use crate::commands::{discarded_ranges, keyed_ranges};
use crate::config::TopicConfig;
use crate::op::applied::{Appended, Discarded};
use crate::op::publishes::{PublishView, RunView, Runs};
use crate::op_error::{Entity, Limit, OpError};
use crate::rows::RowKey;
use crate::shard::Block;
use crate::shard::topic::Piece;
use crate::shard::{Context, NumberedRuns, Route, Routing, Shard, Topic, TopicRouting};
use quorate_types::simulation;
use quorate_types::{Limits, SubscriptionId, TopicId, TopicName};
use std::collections::BTreeSet;

impl Topic {
    /// Whether the topic can forward messages to other topics.
    pub(crate) fn forwards(&self) -> bool {
        !self.topic_bindings.is_empty() || self.config.alternate_topic.is_some()
    }
}

impl Shard {
    /// Appends a block to a topic and to the topics that it forwards to, and routes its messages in each. Cannot fail.
    /// `runs` describes the block's messages, and `routing` must have been computed for them.
    pub(crate) fn append_and_forward(
        &mut self,
        runs: Runs<'_>,
        block: Block,
        routing: &Routing,
        ctx: &mut Context,
    ) -> Appended {
        let Some((first, others)) = routing.topics.split_first() else { return Appended::default() };
        let Some(state) = self.topics.get(&first.topic) else { return Appended::default() };
        if others.is_empty() {
            return self.append_and_route(first.topic, runs, block, (&first.routes, &first.forwarded), ctx);
        }
        let (name, begin) = (state.name.clone(), state.next_offset);
        let appended =
            self.append_and_route(first.topic, runs, block.clone(), (&first.routes, &first.forwarded), ctx);
        let all_messages = (0, u64::from(appended.count));
        let mut stored = not_discarded(all_messages, &appended.discarded);
        let runs = NumberedRuns::new(runs);
        for reached in others {
            self.append_forwarded(reached, (&name, begin), &runs, &block, &mut stored, ctx);
        }
        // A message counts as discarded only if no topic stored it.
        let discarded = discarded_ranges(&difference(&[all_messages], &union(stored)));
        Appended { discarded, ..appended }
    }

    /// Stores forwarded messages in a downstream topic: for each range, a block that refers to the original payloads.
    /// `from` and `first` are the topic and first offset of the original block. Adds the messages that were not
    /// discarded to `retained`.
    fn append_forwarded(
        &mut self,
        TopicRouting { topic, received, routes, forwarded, .. }: &TopicRouting,
        (from, first): (&TopicName, u64),
        runs: &NumberedRuns<'_>,
        block: &Block,
        retained: &mut Vec<MessageRange>,
        ctx: &mut Context,
    ) {
        let mut routes: Vec<Route> = routes.clone();
        routes.sort_unstable_by_key(|(_, (start, _))| *start);
        for &(start, count) in received {
            let piece = Piece { first, block, begin: first + start, count, timestamp: block.timestamp };
            let Some(reference) = piece.reference(from, None, ctx.now) else { continue };
            let part: Vec<RunView<'_>> = runs.in_range((start, count)).map(|(_, run)| run).collect();
            let routes = starting_within(&routes, |(_, (begin, _))| *begin, (start, count)).iter();
            let mut routes: Vec<Route> = routes.map(|(id, (begin, n))| (*id, (begin - start, *n))).collect();
            routes.sort_unstable();
            let forwarded_part = starting_within(forwarded, |(begin, _)| *begin, (start, count)).iter();
            let forwarded_part: Vec<MessageRange> =
                forwarded_part.map(|(begin, n)| (begin - start, *n)).collect();
            let part = Runs::Listed(&part);
            let appended = self.append_and_route(*topic, part, reference, (&routes, &forwarded_part), ctx);
            retained.extend(not_discarded((start, count), &appended.discarded));
            ctx.spend_many(1);
        }
        simulation::reached("message forwarded to another topic");
    }

    /// The messages of a publish that at least one topic is certain to retain: for retention, as the newest of their
    /// key, or for a subscription. Bindings with headers do not count, because headers are compared later.
    /// `dead_letters` is the block if the messages are dead letters.
    pub(crate) fn certainly_retained(
        &self,
        routing: &Routing,
        runs: Runs<'_>,
        dead_letters: Option<&Block>,
    ) -> Vec<MessageRange> {
        let mut retained = Vec::new();
        for reached in &routing.topics {
            let Some(topic) = self.topics.get(&reached.topic) else { continue };
            let received = &reached.received;
            if topic.has_retention() {
                retained.extend_from_slice(received);
                continue;
            }
            let routes = reached.certain_routes().iter().filter(|(id, _)| !self.is_cycle(dead_letters, *id));
            retained.extend(routes.map(|(_, range)| *range));
            if topic.is_compacted() {
                retained.extend(intersection(received, &union(keyed_ranges(runs))));
            }
        }
        union(retained)
    }

    /// Whether routing these dead letters to the subscription would form a dead-letter cycle.
    pub(crate) fn is_cycle(&self, dead_letters: Option<&Block>, id: SubscriptionId) -> bool {
        dead_letters.is_some_and(|block| self.subscriptions.get(&id).is_some_and(|s| block.is_cycle(&s.name)))
    }

    /// Refuses a publish unless each of its messages is certain to be retained. `routing` is `None` if the topic does
    /// not exist yet.
    pub(crate) fn check_stored(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&Routing>,
    ) -> Result<(), OpError> {
        let retained = routing.map(|routing| self.certainly_retained(routing, publish.runs, None));
        let Some((index, subject)) = first_message_outside(publish, retained) else { return Ok(()) };
        Err(OpError::WouldDiscard { topic: publish.topic.to_owned(), index, subject })
    }

    /// Refuses a mandatory publish if one of its messages matches no subscription. `routing` is `None` if the topic
    /// does not exist yet.
    pub(crate) fn check_routable(
        publish: &PublishView<'_>,
        routing: Option<&Routing>,
    ) -> Result<(), OpError> {
        let routed = routing.map(Routing::routed);
        let Some((index, subject)) = first_message_outside(publish, routed) else { return Ok(()) };
        simulation::reached("mandatory publish refused");
        Err(OpError::Unroutable { topic: publish.topic.to_owned(), index, subject })
    }

    /// The alternate topic, if one is configured. It cannot be deleted while it is in use.
    pub(crate) fn alternate_topic_id(&self, config: &TopicConfig) -> Option<TopicId> {
        config.alternate_topic.as_ref().and_then(|name| self.topic_names.get(name.as_str()))
    }

    /// The topics to which a topic forwards directly.
    pub(crate) fn next_topics<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = TopicId> + 'a {
        topic.topic_bindings.keys().copied().chain(self.alternate_topic_id(&topic.config))
    }

    /// A topic and all topics reachable from it, in topological order.
    pub(crate) fn downstream_topics(&self, topic: TopicId) -> Vec<TopicId> {
        let (mut visited, mut order) = (BTreeSet::new(), Vec::new());
        self.visit_downstream(topic, &mut visited, &mut order);
        order.reverse();
        order
    }

    /// Depth-first search that appends a topic after all its downstream topics. [`Self::check_forwarding`] bounds the
    /// depth.
    fn visit_downstream(&self, topic: TopicId, visited: &mut BTreeSet<TopicId>, order: &mut Vec<TopicId>) {
        if !visited.insert(topic) {
            return;
        }
        let next = self.topics.get(&topic).into_iter().flat_map(|topic| self.next_topics(topic));
        // The caller reverses the order, so that independent topics end up in order of creation.
        let next: BTreeSet<TopicId> = next.collect();
        next.into_iter().rev().for_each(|next| self.visit_downstream(next, visited, order));
        order.push(topic);
    }

    /// Checks that one topic may forward to another: this must not create a loop (`BINDING_LOOP`) or let a message
    /// reach too many topics (`LIMIT_REACHED`). `from` is `None` if the topic does not exist yet.
    pub(crate) fn check_forwarding(
        &self,
        from: Option<TopicId>,
        to: TopicId,
        limits: &Limits,
    ) -> Result<(), OpError> {
        let downstream: BTreeSet<TopicId> = self.downstream_topics(to).into_iter().collect();
        if from.is_some_and(|from| downstream.contains(&from)) {
            let name = |id| self.topic_name(id).map(ToString::to_string).unwrap_or_default();
            let (from, to) = (from.map(name).unwrap_or_default(), name(to));
            return Err(OpError::BindingLoop { from, to });
        }
        let max = limits.topics_reached_max as usize;
        let too_many = |topic: &&Topic| {
            let reached: BTreeSet<TopicId> = self.downstream_topics(topic.id).into_iter().collect();
            let is_upstream = from.is_some_and(|from| reached.contains(&from));
            // The set includes the topic itself.
            is_upstream && reached.union(&downstream).count() > max + 1
        };
        let mut forwarding = self.topics.values().filter(|topic| topic.forwards() || Some(topic.id) == from);
        match forwarding.find(too_many) {
            None if downstream.len() <= max => Ok(()),
            None => Err(Limit::TopicsReachedFromNew { max }.into()),
            Some(topic) => Err(Limit::TopicsReached { topic: topic.name.clone(), max }.into()),
        }
    }

    /// Checks the alternate topic in the configuration of an existing or new topic.
    pub(crate) fn check_alternate(
        &self,
        name: &TopicName,
        config: &TopicConfig,
        limits: &Limits,
    ) -> Result<(), OpError> {
        let Some(alternate) = &config.alternate_topic else { return Ok(()) };
        if alternate == name {
            return Err(OpError::BindingLoop { from: name.to_string(), to: name.to_string() });
        }
        let to = self.target_topic(alternate, Entity::Topic(name.clone()))?;
        self.check_target_on_same_shards((name, config), to)?;
        let from = self.topic_names.get(name.as_str());
        self.check_forwarding(from, to, limits)
    }

    /// Finds a topic whose alternate topic does not exist, which violates an invariant.
    pub(crate) fn missing_alternate(&self) -> Option<TopicId> {
        let lacks_alternate = |topic: &&Topic| {
            topic.config.alternate_topic.is_some() && self.alternate_topic_id(&topic.config).is_none()
        };
        self.live_topics().find(lacks_alternate).map(|topic| topic.id)
    }

    /// Finds a topic that forwards in a loop or to a deleted topic, which violates an invariant.
    pub(crate) fn find_invalid_forwarding(&self) -> Option<TopicId> {
        let is_live = |id: &TopicId| self.topics.get(id).is_some_and(|topic| !topic.is_deleting());
        let is_invalid = |topic: &&Topic| {
            !topic.topic_bindings.keys().all(is_live)
                || self.next_topics(topic).any(|next| self.downstream_topics(next).contains(&topic.id))
        };
        self.live_topics().find(is_invalid).map(|topic| topic.id)
    }

    /// Removes all topic-to-topic bindings from and to a deleted topic.
    pub(crate) fn unbind_topics(&mut self, id: TopicId, ctx: &mut Context) {
        for topic in self.topics.values_mut() {
            let targets = topic.topic_bindings.keys().copied().filter(|to| topic.id == id || *to == id);
            for to in targets.collect::<Vec<_>>() {
                let removed = topic.unbind_topic_all(to);
                removed.values().for_each(|number| ctx.touch(RowKey::TopicBinding(topic.id, to, *number)));
            }
        }
    }
}

/// The messages of a range that were not discarded. `discarded` counts from the start of the range.
fn not_discarded((start, count): MessageRange, discarded: &[Discarded]) -> Vec<MessageRange> {
    let discarded = discarded.iter().map(|d| (start + u64::from(d.first), u64::from(d.count)));
    difference(&[(start, count)], &discarded.collect::<Vec<MessageRange>>())
}

/// The number and subject of the first message of a publish that is in none of the ranges.
fn first_message_outside(
    publish: &PublishView<'_>,
    ranges: Option<Vec<MessageRange>>,
) -> Option<(u64, String)> {
    let (number, _) = *difference(&[(0, publish.count())], &ranges.unwrap_or_default()).first()?;
    let run = NumberedRuns::new(publish.runs).in_range((number, 1)).next();
    Some((number, run.map_or("", |(_, run)| run.subject).to_owned()))
}
