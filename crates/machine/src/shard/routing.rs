//! Where the messages of a publish go. It is computed once for each publish, before anything is changed; what refuses the publish and
//! what stores it use the same result.
//!
//! From the topic of the publish the topics behind it are visited in an order in which each comes after all that pass something on
//! to it. So a topic gets a message once, whatever ways lead there, and what none of its bindings selects is known when its turn comes.

use super::stretches::{Stretch, joined, union, without};
use super::subject_index::{SearchBuffers, Target};
use super::{Shard, Topic};
use crate::publishes::{RunView, Runs};
use quorate_types::{SubscriptionId, TopicId, probe};
use std::collections::BTreeMap;

/// Steps that giving messages to a subscription, or storing them in a topic, counts as. Finding out that a filter matches is one step.
/// Measured: some 50 ns against 500 ns.
pub(crate) const STEPS_PER_ROUTE: u64 = 10;

/// The same for a lease that a settlement ends or extends.
pub(crate) const STEPS_PER_LEASE: u64 = 10;

/// Consecutive messages that go to a subscription.
pub(crate) type Route = (SubscriptionId, Stretch);

/// A topic that gets messages of a publish.
#[derive(Clone, Debug)]
pub(crate) struct Reached {
    pub(crate) topic: TopicId,
    /// The messages that the topic gets.
    pub(crate) here: Vec<Stretch>,
    /// Which of them go to which subscription, in the order of the subscriptions. Those that catch up with the topic are among them.
    pub(crate) routes: Vec<Route>,
    /// The routes by bindings without headers. `None` if these are all of `routes`.
    certain: Option<Vec<Route>>,
    /// Which of them go on to other topics.
    pub(crate) onward: Vec<Stretch>,
}

/// All topics that a publish reaches: first its own, then the others, each after those that pass messages on to it.
#[derive(Clone, Debug)]
pub(crate) struct Routing {
    pub(crate) topics: Vec<Reached>,
    /// What it costs to find this out and to store the messages.
    pub(crate) steps: u64,
}

/// The publish would take more steps than it may.
#[derive(Clone, Copy, Debug)]
struct TooManySteps;

/// Steps that may still be taken.
struct Steps {
    taken: u64,
    max: u64,
}

impl Steps {
    fn take(&mut self, steps: u64) -> Result<(), TooManySteps> {
        self.taken = self.taken.saturating_add(steps);
        if self.taken > self.max { Err(TooManySteps) } else { Ok(()) }
    }
}

impl Reached {
    /// `selected` is in the order of the targets.
    fn new(topic: TopicId, here: Vec<Stretch>, selected: &[(Target, Stretch)], onward: Vec<Stretch>) -> Self {
        let (mut routes, mut candidates) = (Vec::new(), Vec::new());
        for &(target, stretch) in selected {
            match target {
                Target::Subscription(id) => routes.push((id, stretch)),
                Target::Candidate(id) => candidates.push((id, stretch)),
                Target::Topic(_) => {}
            }
        }
        if candidates.is_empty() {
            return Self { topic, here, routes, certain: None, onward };
        }
        candidates.extend_from_slice(&routes);
        Self { topic, here, routes: joined(candidates), certain: Some(routes), onward }
    }

    /// The routes that do not depend on the headers of a message.
    pub(crate) fn certain_routes(&self) -> &[Route] {
        self.certain.as_ref().unwrap_or(&self.routes)
    }
}

impl Routing {
    /// Of `count` messages to a topic without bindings.
    pub(crate) fn without_bindings(topic: TopicId, count: u64) -> Self {
        let reached = Reached::new(topic, vec![(0, count)], &[], Vec::new());
        Self { topics: vec![reached], steps: STEPS_PER_ROUTE }
    }

    /// All messages that go to a subscription.
    pub(crate) fn routed(&self) -> Vec<Stretch> {
        union(self.topics.iter().flat_map(|reached| &reached.routes).map(|(_, stretch)| *stretch).collect())
    }
}

impl Shard {
    /// Finds out where the messages of a publish to a topic go.
    fn routing(&self, first: TopicId, runs: Runs<'_>, steps_max: u64) -> Result<Routing, TooManySteps> {
        let mut steps = Steps { taken: 0, max: steps_max };
        steps.take(1)?;
        let whole = vec![(0, runs.counts().map(u64::from).sum())];
        let mut topics = Vec::with_capacity(1);
        match self.topics.get(&first) {
            Some(state) if state.passes_on() => {
                let mut to_come = BTreeMap::from([(first, whole)]);
                for topic in self.behind(first) {
                    let Some(state) = self.topics.get(&topic) else { continue };
                    // `behind` has followed each binding to a topic, whether it matches or not.
                    steps.take(1 + state.onward.len() as u64)?;
                    let Some(here) = to_come.remove(&topic) else { continue };
                    let twice = probe::planted("what comes on two ways is stored twice");
                    let here = if twice { here } else { union(here) };
                    if !here.is_empty() {
                        topics.push(self.reach(state, here, runs, &mut to_come, &mut steps)?);
                    }
                }
            }
            Some(state) => {
                let selected = state.select(runs, &whole, &mut steps)?;
                topics.push(Reached::new(first, whole, &selected, Vec::new()));
            }
            None => {}
        }
        self.count_routes(&topics, runs, &mut steps)?;
        Ok(Routing { topics, steps: steps.taken })
    }

    /// Routes messages within `steps_left`, and subtracts the steps that this takes. If they do not suffice, none are left.
    pub(crate) fn routing_within(
        &self,
        first: TopicId,
        runs: Runs<'_>,
        steps_left: &mut u64,
    ) -> Option<Routing> {
        let routing = self.routing(first, runs, *steps_left).ok();
        *steps_left = routing.as_ref().map_or(0, |routing| *steps_left - routing.steps);
        routing
    }

    /// About how many steps a publish of `runs` runs takes if every binding matches. Compares no subject.
    pub(crate) fn routing_steps_bound(&self, first: TopicId, runs: u64) -> u64 {
        let of_topic = |id: TopicId| {
            self.topics.get(&id).map_or(0, |topic| {
                let targets = (1 + topic.bindings.len() + topic.onward.len()) as u64;
                targets * (1 + STEPS_PER_ROUTE) + topic.index.subject_filters()
            })
        };
        let steps = match self.topics.get(&first).is_some_and(Topic::passes_on) {
            true => self.behind(first).into_iter().map(of_topic).sum(),
            false => of_topic(first),
        };
        steps.saturating_mul(runs.max(1))
    }

    /// What a topic does with the messages that it gets. Adds to `to_come` what goes on from it.
    fn reach(
        &self,
        state: &Topic,
        here: Vec<Stretch>,
        runs: Runs<'_>,
        to_come: &mut BTreeMap<TopicId, Vec<Stretch>>,
        steps: &mut Steps,
    ) -> Result<Reached, TooManySteps> {
        let selected = state.select(runs, &here, steps)?;
        let mut onward = Vec::new();
        for &(target, stretch) in &selected {
            if let Target::Topic(to) = target {
                onward.push(stretch);
                to_come.entry(to).or_default().push(stretch);
            }
        }
        if let Some(alternate) = self.alternate(&state.config) {
            let matched = union(selected.iter().map(|(_, stretch)| *stretch).collect());
            let rest = without(&here, &matched);
            onward.extend_from_slice(&rest);
            to_come.entry(alternate).or_default().extend(rest);
        }
        Ok(Reached::new(state.id, here, &selected, union(onward)))
    }

    /// Messages that differ in what a subscription looks at are stored there one by one.
    fn count_routes(
        &self,
        topics: &[Reached],
        runs: Runs<'_>,
        steps: &mut Steps,
    ) -> Result<(), TooManySteps> {
        let looks = |id| self.subscriptions.get(id).is_some_and(|s| s.config.looks_at_options());
        let is_plain = runs.into_iter().all(|run| run.options.is_plain());
        let timed = !is_plain && runs.into_iter().any(|run| run.options.have_times());
        let mut ends: Option<Vec<u64>> = None;
        for Reached { here, routes, .. } in topics {
            let mut pieces = here.len() as u64;
            for (id, (start, count)) in routes {
                pieces += if !is_plain && (timed || looks(id)) {
                    let ends = ends.get_or_insert_with(|| run_ends(runs));
                    let before = |at: u64| ends.partition_point(|end| *end <= at);
                    (before(start + count - 1) - before(*start) + 1) as u64
                } else {
                    1
                };
            }
            steps.take(pieces * STEPS_PER_ROUTE)?;
        }
        Ok(())
    }
}

impl Topic {
    /// Where the messages `here` go: in the order of the targets, and joined where they follow each other.
    fn select(
        &self,
        runs: Runs<'_>,
        here: &[Stretch],
        steps: &mut Steps,
    ) -> Result<Vec<(Target, Stretch)>, TooManySteps> {
        let all = self.index.of_all();
        // Each publish also wakes the subscriptions that are catching up.
        steps.take(self.catching_up.len() as u64 + all.len() as u64 * here.len() as u64)?;
        let mut selected: Vec<(Target, Stretch)> =
            all.flat_map(|target| here.iter().map(move |stretch| (target, *stretch))).collect();
        if self.index.subject_filters() == 0 {
            return Ok(selected);
        }
        let (mut found, mut buffers) = (Vec::new(), SearchBuffers::default());
        let mut rest = here;
        for (subject, stretch) in by_subject(runs) {
            // A topic gets all messages that follow each other with one subject, or none of them.
            while let [(start, count), ..] = rest
                && start + count <= stretch.0
            {
                rest = &rest[1..];
            }
            if rest.first().is_none_or(|(start, _)| *start > stretch.0) {
                continue;
            }
            found.clear();
            steps.take(self.index.search(subject, steps.max - steps.taken, &mut buffers, &mut found))?;
            selected.extend(found.iter().map(|target| (*target, stretch)));
        }
        Ok(joined(selected))
    }
}

/// The number of the first message after each run.
fn run_ends(runs: Runs<'_>) -> Vec<u64> {
    let ends = runs.counts().scan(0, |end, count| {
        *end += u64::from(count);
        Some(*end)
    });
    ends.collect()
}

/// Messages that follow each other with one subject.
fn by_subject(runs: Runs<'_>) -> impl Iterator<Item = (&str, Stretch)> {
    let (mut runs, mut at) = (runs.peekable(), 0);
    std::iter::from_fn(move || {
        let RunView { subject, count, .. } = runs.next()?;
        let (start, mut count) = (at, u64::from(count));
        while let Some(next) = runs.next_if(|next| next.subject == subject) {
            count += u64::from(next.count);
        }
        at += count;
        Some((subject, (start, count)))
    })
}
