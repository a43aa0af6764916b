//! The graph along which topics forward messages. Its edges are the bindings between topics, and the edge from each
//! topic to its alternate topic. The graph has no loops, and its chains are short enough to follow by recursion.
//!
//! An alternate topic need not exist. The checks count it as a topic anyway, and so identify topics by name. Creating
//! the missing topic then cannot exceed a limit, unless it has an alternate topic of its own.

use crate::config::TopicConfig;
use crate::context::Context;
use crate::op_error::{Entity, Limit, OpError, refuse_if};
use crate::shard::{Shard, Topic};
use quorate_types::{TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// The most times that a message can be forwarded in a row. It bounds the depth of recursion, and is more than twice the
/// chain of 28 delay exchanges that NServiceBus creates.
const CHAIN_MAX: usize = 64;

/// Cost in steps of following one edge in a check, which takes a few lookups by name.
const STEPS_PER_EDGE: u64 = 5;

/// The direction in which a search follows the edges.
#[derive(Clone, Copy)]
enum Direction {
    Downstream,
    Upstream,
}

/// The topics that a search has found. Each has the length of the longest chain that continues from it.
type Chains<'a> = BTreeMap<&'a TopicName, usize>;

impl Shard {
    /// The alternate topic, if one is configured and exists.
    pub(super) fn alternate_topic_id(&self, config: &TopicConfig) -> Option<TopicId> {
        config.alternate_topic.as_ref().and_then(|name| self.topic_names.get(name.as_str()))
    }

    /// The existing topics to which a topic forwards directly.
    fn next_topics(&self, topic: &Topic) -> BTreeSet<TopicId> {
        topic.topic_bindings.keys().copied().chain(self.alternate_topic_id(&topic.config)).collect()
    }

    /// A topic and all topics reachable from it, in topological order.
    pub(super) fn downstream_topics(&self, topic: TopicId) -> Vec<TopicId> {
        let mut order = Vec::new();
        self.visit_downstream(topic, &mut BTreeSet::new(), &mut order);

        order.reverse();
        order
    }

    /// Depth-first search that appends a topic after all its downstream topics.
    fn visit_downstream(&self, id: TopicId, visited: &mut BTreeSet<TopicId>, order: &mut Vec<TopicId>) {
        let Some(topic) = self.topics.get(&id).filter(|_| visited.insert(id)) else { return };

        // The caller reverses the order, so that independent topics end up in order of creation.
        for next in self.next_topics(topic).into_iter().rev() {
            self.visit_downstream(next, visited, order);
        }
        order.push(id);
    }

    /// Checks the alternate topic in the configuration of an existing or new topic.
    pub(crate) fn check_alternate(
        &self,
        name: &TopicName,
        config: &TopicConfig,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let Some(alternate) = &config.alternate_topic else { return Ok(()) };

        if alternate != name
            && let Some(to) = self.optional_target_topic(alternate, Entity::Topic(name.clone()))?
        {
            self.check_target_on_same_shards((name, config), to)?;
        }
        self.check_forwarding(name, alternate, ctx)
    }

    /// Checks that one topic may forward to another. Neither needs to exist. Visits only the topics upstream of `from`,
    /// and the topics downstream of them or of `to`.
    ///
    /// # Errors
    /// `BINDING_LOOP` if messages would return to `from`. `LIMIT_REACHED` if a message would reach too many topics or
    /// pass too long a chain, or if the check needs more steps than the operation has left.
    pub(crate) fn check_forwarding(
        &self,
        from: &TopicName,
        to: &TopicName,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let mut downstream = Chains::new();
        let chain_after = self.search(to, Direction::Downstream, &mut downstream, ctx);
        if downstream.contains_key(from) {
            return Err(OpError::BindingLoop { from: from.to_string(), to: to.to_string() });
        }

        let mut upstream = Chains::new();
        let chain_before = self.search(from, Direction::Upstream, &mut upstream, ctx);
        refuse_if!(chain_before + 1 + chain_after > CHAIN_MAX, Limit::ForwardingChain { max: CHAIN_MAX });

        // A topic at the start of a chain reaches more topics than any later one.
        let max = ctx.limits.topics_reached_max as usize;
        for (first, _) in upstream.into_iter().filter(|(_, chain)| *chain == 0) {
            refuse_if!(ctx.steps_left() == 0, Limit::ForwardingWork(from.clone()));

            // The topics after `to` are known, so the search does not visit them again.
            let mut reached = downstream.clone();
            ctx.count_steps(reached.len() as u64);
            self.search(first, Direction::Downstream, &mut reached, ctx);

            let others = reached.len() - 1;
            refuse_if!(others > max, Limit::TopicsReached { topic: first.clone(), max });
        }
        Ok(())
    }

    /// Adds a topic and all topics in one direction from it to `found`. Returns the length of the longest chain.
    fn search<'a>(
        &'a self,
        name: &'a TopicName,
        direction: Direction,
        found: &mut Chains<'a>,
        ctx: &mut Context,
    ) -> usize {
        ctx.count_steps(STEPS_PER_EDGE);
        if let Some(chain) = found.get(name) {
            return *chain;
        }

        let mut longest = 0;
        for neighbour in self.neighbours(name, direction) {
            longest = longest.max(1 + self.search(neighbour, direction, found, ctx));
        }

        found.insert(name, longest);
        longest
    }

    /// The names of the topics that are one edge away.
    fn neighbours(&self, name: &TopicName, direction: Direction) -> Vec<&TopicName> {
        let topic = self.find_topic(name.as_str());

        match direction {
            Direction::Downstream => {
                let targets = topic.into_iter().flat_map(|topic| topic.topic_bindings.keys());
                let alternate = topic.and_then(|topic| topic.config.alternate_topic.as_ref());
                targets.filter_map(|id| self.topic_name(*id)).chain(alternate).collect()
            }
            Direction::Upstream => {
                let sources = topic.into_iter().flat_map(|topic| &topic.sources).copied();
                sources.chain(self.alternate_users.of(name)).filter_map(|id| self.topic_name(id)).collect()
            }
        }
    }

    /// Finds a topic that leads into a loop or starts too long a chain, which violates an invariant. Does not recurse,
    /// because it also checks the rows of a backup.
    pub(crate) fn find_invalid_forwarding(&self) -> Option<TopicId> {
        // After round N, only topics that start a chain of more than N edges remain.
        let mut remaining: BTreeMap<TopicId, BTreeSet<TopicId>> = self
            .live_topics()
            .map(|topic| (topic.id, self.next_topics(topic)))
            .filter(|(_, next)| !next.is_empty())
            .collect();

        for _ in 0..CHAIN_MAX {
            let previous: BTreeSet<TopicId> = remaining.keys().copied().collect();
            remaining.retain(|_, next| !next.is_disjoint(&previous));
        }
        remaining.into_keys().next()
    }
}
