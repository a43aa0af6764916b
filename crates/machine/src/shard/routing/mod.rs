//! Routing: computes which topics and subscriptions receive the messages of a publish. The result is computed once,
//! before any state changes, and is used both to check and to store the publish.
//!
//! Downstream topics are visited in topological order. So a topic receives a message once even if several paths lead to
//! it, and its unmatched messages are known when it is visited. A subscription also receives a message once: see
//! [`copies`].
//!
//! The messages of a publish are numbered from 0. They are routed in runs that have the same subject and
//! options.
//!
//! The cost of routing is counted in steps, which are limited so that one publish cannot stall the state
//! machine.

pub(super) mod admission;
mod append;
pub(super) mod backfill;
pub(super) mod copies;
mod forwarding;
mod fragments;
mod hash;
mod header_check;
pub(super) mod range_set;
pub(super) mod subject_index;
mod topic_graph;

use super::{Shard, Topic};
use crate::config::Routing;
use crate::op::publishes::{RunView, Runs};
use copies::SharedRoute;
use fragments::FragmentRouting;
use hash::Buckets;
use quorate_types::{SubscriptionId, TopicId, simulation, subjects};
use range_set::{MessageRange, difference, run_starts, union, union_by_target};
use std::collections::BTreeMap;
use subject_index::{SearchBuffers, Target};

/// Cost in steps of adding messages to a subscription or storing them in a topic. Matching a filter is one step.
/// Measured: about 500 ns against 50 ns.
pub(crate) const STEPS_PER_ROUTE: u64 = 10;

/// Cost in steps of creating or removing one binding.
pub(crate) const STEPS_PER_BINDING: u64 = 20;

/// Consecutive messages of a publish that go to one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) subscription: SubscriptionId,
    pub(crate) messages: MessageRange,
}

/// The routing of a publish in one topic that it reaches.
#[derive(Clone, Debug)]
pub(crate) struct TopicRouting {
    pub(crate) topic: TopicId,
    /// The messages that the topic receives.
    pub(crate) received: Vec<MessageRange>,
    /// The messages for each subscription, ordered by subscription. Includes subscriptions that are being backfilled,
    /// and those whose binding compares headers, which are checked later.
    pub(crate) routes: Vec<Route>,
    /// The routes from bindings that have no header condition. `None` if these are all of `routes`.
    certain: Option<Vec<Route>>,
    /// The messages that the topic forwards to other topics, and its `second_copies`. They do not count as unrouted.
    pub(crate) forwarded: Vec<MessageRange>,
    /// The routes that were left out, because the subscription receives those messages through another topic. Ordered
    /// by subscription.
    second_copies: Vec<Route>,
    /// The routes whose messages a backfill from another topic may route too.
    shared: Vec<SharedRoute>,
}

/// All topics that a publish reaches, in topological order, starting with its own.
#[derive(Clone, Debug)]
pub(crate) struct RoutingPlan {
    pub(crate) topics: Vec<TopicRouting>,
    /// Empty unless the publish is split.
    fragments: Vec<FragmentRouting>,
}

impl Route {
    /// Splits routes that are ordered by subscription into the routes of each subscription.
    pub(crate) fn by_subscription(routes: &[Self]) -> impl Iterator<Item = (SubscriptionId, &[Self])> {
        routes.chunk_by(|a, b| a.subscription == b.subscription).map(|own| (own[0].subscription, own))
    }
}

impl TopicRouting {
    /// `selected` must be sorted by target.
    fn new(
        topic: TopicId,
        received: Vec<MessageRange>,
        selected: &[(Target, MessageRange)],
        forwarded: Vec<MessageRange>,
    ) -> Self {
        let mut routes = Vec::new();
        let mut candidates = Vec::new();
        for &(target, messages) in selected {
            match target {
                Target::Subscription(subscription) => routes.push(Route { subscription, messages }),
                Target::Candidate(subscription) => candidates.push((subscription, messages)),
                Target::Topic(_) => {}
            }
        }

        let mut certain = None;
        if !candidates.is_empty() {
            candidates.extend(routes.iter().map(|route| (route.subscription, route.messages)));
            let all = union_by_target(candidates)
                .into_iter()
                .map(|(subscription, messages)| Route { subscription, messages });
            certain = Some(std::mem::replace(&mut routes, all.collect()));
        }

        Self { topic, received, routes, certain, forwarded, second_copies: Vec::new(), shared: Vec::new() }
    }

    /// The routes that do not depend on the headers of a message.
    pub(crate) fn certain_routes(&self) -> &[Route] {
        self.certain.as_ref().unwrap_or(&self.routes)
    }
}

impl RoutingPlan {
    /// The routing of `count` messages to a topic without bindings.
    pub(crate) fn without_bindings(topic: TopicId, count: u64) -> Self {
        let only = TopicRouting::new(topic, vec![MessageRange::all(count)], &[], Vec::new());
        Self { topics: vec![only], fragments: Vec::new() }
    }

    /// All messages that go to at least one subscription, or may do so depending on their headers.
    pub(crate) fn routed(&self) -> Vec<MessageRange> {
        union(self.topics.iter().flat_map(|reached| &reached.routes).map(|route| route.messages).collect())
    }
}

impl Shard {
    /// Computes the routing of a publish to the topic `source`, and subtracts the steps for computing it and storing the
    /// messages from `steps_left`. If they do not suffice, returns `None` and sets `steps_left` to 0.
    pub(crate) fn route_within(
        &self,
        source: TopicId,
        runs: Runs<'_>,
        steps_left: &mut u64,
    ) -> Option<RoutingPlan> {
        take_steps(steps_left, 1)?;
        let all_messages = vec![MessageRange::all(runs.counts().map(u64::from).sum())];
        let mut topics = Vec::with_capacity(1);
        match self.topics.get(&source) {
            Some(state) if state.forwards() => {
                let mut pending = BTreeMap::from([(source, all_messages)]);
                for topic in self.downstream_topics(source) {
                    let Some(state) = self.topics.get(&topic) else { continue };
                    // `downstream_topics` followed every topic binding, whether or not it matches.
                    take_steps(steps_left, 1 + state.topic_bindings.len() as u64)?;
                    let Some(received) = pending.remove(&topic) else { continue };
                    let stores_twice =
                        simulation::bug_enabled("a message forwarded by two paths is stored twice");
                    let received = if stores_twice { received } else { union(received) };
                    if !received.is_empty() {
                        topics.push(self.route_in_topic(state, received, runs, &mut pending, steps_left)?);
                    }
                }
                self.remove_second_copies(&mut topics, steps_left)?;
            }
            Some(state) => {
                let selected = self.select(state, runs, &all_messages, steps_left)?;
                topics.push(TopicRouting::new(source, all_messages, &selected, Vec::new()));
            }
            None => {}
        }
        self.count_storage_steps(&topics, runs, steps_left)?;
        Some(RoutingPlan { topics, fragments: Vec::new() })
    }

    /// The most steps that one more message can add to a publish to this topic. A caller that combines messages into one
    /// publish stays within [`quorate_types::Limits::steps_max`] by adding up these bounds.
    ///
    /// Takes time for each topic to which this one forwards, but not for bindings to subscriptions. Comparing a subject
    /// of many words with many wildcards can take more steps than are counted here.
    pub fn publish_steps_per_message_bound(&self, topic: &str) -> u64 {
        self.topic_names.get(topic).map_or(STEPS_PER_ROUTE, |id| self.routing_steps_bound(id, 1))
    }

    /// Estimates the steps of a publish with `runs` runs if each matches as many bindings as one subject can. Does not
    /// compare subjects.
    pub(crate) fn routing_steps_bound(&self, source: TopicId, runs: u64) -> u64 {
        let Some(topic) = self.topics.get(&source) else { return 0 };

        let steps = if topic.forwards() {
            let downstream = self.downstream_topics(source);
            downstream.iter().filter_map(|id| self.topics.get(id)).map(Topic::steps_per_run_bound).sum()
        } else {
            topic.steps_per_run_bound()
        };
        steps.saturating_mul(runs.max(1))
    }

    /// Routes the messages that one topic receives. Adds the messages that it forwards to `pending`.
    fn route_in_topic(
        &self,
        state: &Topic,
        received: Vec<MessageRange>,
        runs: Runs<'_>,
        pending: &mut BTreeMap<TopicId, Vec<MessageRange>>,
        steps_left: &mut u64,
    ) -> Option<TopicRouting> {
        let selected = self.select(state, runs, &received, steps_left)?;
        let mut forwarded = Vec::new();
        for &(target, range) in &selected {
            if let Target::Topic(to) = target {
                forwarded.push(range);
                pending.entry(to).or_default().push(range);
            }
        }
        if let Some(alternate) = self.alternate_topic_id(&state.config) {
            let rest = difference(&received, &header_check::matched_messages(&selected, runs));
            forwarded.extend_from_slice(&rest);
            pending.entry(alternate).or_default().extend(rest);
        }
        Some(TopicRouting::new(state.id, received, &selected, union(forwarded)))
    }

    /// Counts the steps for storing the messages. A route is counted once, or once for each of its runs if the messages
    /// have options that matter to the subscription.
    fn count_storage_steps(
        &self,
        topics: &[TopicRouting],
        runs: Runs<'_>,
        steps_left: &mut u64,
    ) -> Option<()> {
        let needs_options = |id| self.subscriptions.get(id).is_some_and(|s| s.config.routes_by_options());
        let is_plain = runs.into_iter().all(|run| run.options.is_default());
        let has_timing = !is_plain && runs.into_iter().any(|run| run.options.has_timing());
        let mut starts: Option<Vec<u64>> = None;
        for TopicRouting { received, routes, .. } in topics {
            let mut pieces = received.len() as u64;
            for Route { subscription, messages } in routes {
                pieces += if !is_plain && (has_timing || needs_options(subscription)) {
                    let starts = starts.get_or_insert_with(|| run_starts(runs));
                    let runs_up_to = |number: u64| starts.partition_point(|start| *start <= number);
                    (runs_up_to(messages.end() - 1) - runs_up_to(messages.start) + 1) as u64
                } else {
                    1
                };
            }
            take_steps(steps_left, pieces * STEPS_PER_ROUTE)?;
        }
        Some(())
    }

    /// Matches the `received` messages against the filters of a topic, and against the names of the subscriptions if
    /// the topic routes by name. The result is sorted by target, with adjacent ranges joined.
    fn select(
        &self,
        topic: &Topic,
        runs: Runs<'_>,
        received: &[MessageRange],
        steps_left: &mut u64,
    ) -> Option<Vec<(Target, MessageRange)>> {
        if topic.routes_by_hash() {
            return select_by_hash(topic, runs, received, steps_left);
        }

        let match_all = topic.index.match_all_targets();
        // Each publish also wakes the topic's backfills.
        take_steps(
            steps_left,
            topic.backfills.len() as u64 + match_all.len() as u64 * received.len() as u64,
        )?;
        let mut selected: Vec<(Target, MessageRange)> =
            match_all.flat_map(|target| received.iter().map(move |range| (target, *range))).collect();
        if !topic.index.depends_on_subject() && !topic.routes_by_name() {
            return Some(selected);
        }
        let (mut matches, mut buffers) = (Vec::new(), SearchBuffers::default());
        for (subject_list, range) in received_by_subject(runs, received) {
            matches.clear();
            for subject in subjects(subject_list) {
                let steps = topic.index.search(subject, *steps_left, &mut buffers, &mut matches);
                take_steps(steps_left, steps)?;

                if topic.routes_by_name() {
                    matches.extend(self.subscription_names.get(subject).copied().map(Target::Subscription));
                }
            }

            selected.extend(matches.iter().map(|target| (*target, range)));
        }
        Some(union_by_target(selected))
    }
}

impl Topic {
    /// Whether the subject of a message names the subscription that receives it.
    pub(crate) fn routes_by_name(&self) -> bool {
        self.config.routing == Routing::Name
    }

    /// See [`Shard::routing_steps_bound`].
    fn steps_per_run_bound(&self) -> u64 {
        let targets = self.index.matches_max() + u64::from(self.routes_by_name());
        // The topic stores the run too. Each target is matched, compared with its other copies, and routed.
        let routing = (1 + targets) * (3 + STEPS_PER_ROUTE);

        let buckets = if self.routes_by_hash() { self.bindings.len() as u64 } else { 0 };

        routing
            + buckets
            + self.index.pattern_filters()
            + (self.topic_bindings.len() + self.backfills.len()) as u64
    }
}

/// Subtracts steps from `steps_left`. If they do not suffice, returns `None` and sets `steps_left` to 0.
fn take_steps(steps_left: &mut u64, steps: u64) -> Option<()> {
    let is_enough = steps <= *steps_left;
    *steps_left = steps_left.saturating_sub(steps);
    is_enough.then_some(())
}

/// Like [`Shard::select`], for a topic that routes by hash.
fn select_by_hash(
    topic: &Topic,
    runs: Runs<'_>,
    received: &[MessageRange],
    steps_left: &mut u64,
) -> Option<Vec<(Target, MessageRange)>> {
    let buckets = Buckets::of(topic);
    take_steps(steps_left, buckets.len())?;

    let mut selected = Vec::new();
    for (subject, range) in received_by_subject(runs, received) {
        take_steps(steps_left, 1)?;
        selected.extend(buckets.select(subject).map(|target| (target, range)));
    }

    Some(union_by_target(selected))
}

/// Like [`by_subject`], but only for the `received` messages. A topic receives either all consecutive messages with one
/// subject, or none of them.
fn received_by_subject<'a>(
    runs: Runs<'a>,
    mut received: &[MessageRange],
) -> impl Iterator<Item = (&'a str, MessageRange)> {
    by_subject(runs).filter(move |(_, range)| {
        while let [next, rest @ ..] = received
            && next.end() <= range.start
        {
            received = rest;
        }

        received.first().is_some_and(|next| next.start <= range.start)
    })
}

/// Groups consecutive messages that have the same subject, and that the leader has marked alike.
fn by_subject(runs: Runs<'_>) -> impl Iterator<Item = (&str, MessageRange)> {
    let (mut runs, mut next_number) = (runs.peekable(), 0);
    std::iter::from_fn(move || {
        let RunView { subject, count, options } = runs.next()?;
        let (start, mut count) = (next_number, u64::from(count));
        while let Some(next) =
            runs.next_if(|next| next.subject == subject && next.options.is_unmatched == options.is_unmatched)
        {
            count += u64::from(next.count);
        }
        next_number += count;
        Some((subject, MessageRange { start, count }))
    })
}
