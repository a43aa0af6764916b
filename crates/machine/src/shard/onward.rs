//! Messages that a topic passes on to others: by its bindings to topics, and to its alternate topic what no binding selects.
//!
//! All of it happens in the entry that stores them. [`Routing`] says which topic gets which messages.

use super::stretches::{Stretch, both, inside, union, without};
use super::topic::Piece;
use super::{Context, NumberedRuns, Reached, Route, Routing, Shard, Topic};
use crate::applied::{Appended, Discarded};
use crate::commands::{keyed, ranges};
use crate::config::TopicConfig;
use crate::publishes::{PublishView, RunView, Runs};
use crate::rows::RowKey;
use crate::shard::Block;
use quorate_types::probe;
use quorate_types::{Limits, Reason, Refusal, SubscriptionId, TopicId, TopicName};
use std::collections::BTreeSet;

impl Topic {
    /// Whether messages may go on from here to other topics.
    pub(crate) fn passes_on(&self) -> bool {
        !self.onward.is_empty() || self.config.alternate_topic.is_some()
    }
}

impl Shard {
    /// Appends a block to a topic and routes its messages; does the same in the topics to which that one passes them on. Nothing can
    /// refuse it. `routing`: of `runs`, which are the messages of the block.
    pub(crate) fn store(
        &mut self,
        runs: Runs<'_>,
        block: Block,
        routing: &Routing,
        ctx: &mut Context<'_>,
    ) -> Appended {
        let Some((first, others)) = routing.topics.split_first() else { return Appended::default() };
        let Some(state) = self.topics.get(&first.topic) else { return Appended::default() };
        if others.is_empty() {
            return self.store_in(first.topic, runs, block, (&first.routes, &first.onward), ctx);
        }
        let (name, begin) = (state.name.clone(), state.next_offset);
        let appended = self.store_in(first.topic, runs, block.clone(), (&first.routes, &first.onward), ctx);
        let whole = (0, u64::from(appended.count));
        let mut stored = stored(whole, &appended.discarded);
        let runs = NumberedRuns::new(runs);
        for reached in others {
            self.pass_on(reached, (&name, begin), &runs, &block, &mut stored, ctx);
        }
        // Discarded is what no topic has stored.
        let discarded = ranges(&without(&[whole], &union(stored)));
        Appended { discarded, ..appended }
    }

    /// Stores what a topic gets from others: a block that refers to the first one for each stretch of messages. `from`: the topic of the
    /// first block, and its first offset there. `kept`: gets the messages that are not discarded here.
    fn pass_on(
        &mut self,
        Reached { topic, here, routes, onward, .. }: &Reached,
        (from, first): (&TopicName, u64),
        runs: &NumberedRuns<'_>,
        block: &Block,
        kept: &mut Vec<Stretch>,
        ctx: &mut Context<'_>,
    ) {
        let mut routes: Vec<Route> = routes.clone();
        routes.sort_unstable_by_key(|(_, (start, _))| *start);
        for &(start, count) in here {
            let piece = Piece { first, block, begin: first + start, count, stamp: block.stamp };
            let Some(reference) = piece.reference(from, None, ctx.now) else { continue };
            let part: Vec<RunView<'_>> = runs.of((start, count)).map(|(_, run)| run).collect();
            let routes = inside(&routes, |(_, (at, _))| *at, (start, count)).iter();
            let mut routes: Vec<Route> = routes.map(|(id, (at, n))| (*id, (at - start, *n))).collect();
            routes.sort_unstable();
            let onward = inside(onward, |(at, _)| *at, (start, count)).iter();
            let onward: Vec<Stretch> = onward.map(|(at, n)| (at - start, *n)).collect();
            let there = self.store_in(*topic, Runs::Listed(&part), reference, (&routes, &onward), ctx);
            kept.extend(stored((start, count), &there.discarded));
            ctx.spend_some(1);
        }
        probe::sometimes("message passed on to another topic");
    }

    /// The messages of a publish that are certain to be kept, in its topic or one that they are passed on to: by retention, as the
    /// newest of their key, or for a subscription. Bindings with headers do not count, because headers are compared later. `letters`: the
    /// block, if they are dead letters.
    pub(crate) fn kept(&self, routing: &Routing, runs: Runs<'_>, letters: Option<&Block>) -> Vec<Stretch> {
        let mut kept = Vec::new();
        for reached in &routing.topics {
            let (Some(topic), here) = (self.topics.get(&reached.topic), &reached.here) else { continue };
            if topic.is_retained() {
                kept.extend_from_slice(here);
                continue;
            }
            let routes = reached.certain_routes().iter().filter(|(id, _)| !self.is_cycle(letters, *id));
            kept.extend(routes.map(|(_, stretch)| *stretch));
            if topic.is_compacted() {
                kept.extend(both(here, &union(keyed(runs))));
            }
        }
        union(kept)
    }

    /// Whether a subscription does not get these dead letters, because it gave them up itself.
    pub(super) fn is_cycle(&self, letters: Option<&Block>, id: SubscriptionId) -> bool {
        let subscription = letters.and_then(|_| self.subscriptions.get(&id));
        letters.zip(subscription).is_some_and(|(letters, subscription)| letters.is_cycle(&subscription.name))
    }

    /// Refuses messages that would be discarded. `routing`: `None` for a topic that is to be created.
    pub(crate) fn check_stored(
        &self,
        publish: &PublishView<'_>,
        routing: Option<&Routing>,
    ) -> Result<(), Refusal> {
        let kept = routing.map(|routing| self.kept(routing, publish.runs, None)).unwrap_or_default();
        let whole = (0, publish.count());
        let Some((number, _)) = without(&[whole], &kept).first().copied() else { return Ok(()) };
        let (topic, subject) = (publish.topic, subject_of(publish, number));
        let text = format!(
            "topic {topic} would discard message {number}, with the subject {subject:?}: no binding selects it, and the topic retains nothing; bind a subscription, or let the topic retain messages"
        );
        Err(Refusal::new(Reason::Unroutable, text))
    }

    /// Refuses a mandatory publish if one of its messages is for no subscription. `routing`: `None` for a topic that is to be created.
    pub(crate) fn check_routable(
        publish: &PublishView<'_>,
        routing: Option<&Routing>,
    ) -> Result<(), Refusal> {
        let whole = (0, publish.count());
        let routed = routing.map(Routing::routed).unwrap_or_default();
        let Some((number, _)) = without(&[whole], &routed).first().copied() else { return Ok(()) };
        probe::sometimes("mandatory publish refused");
        let (topic, subject) = (publish.topic, subject_of(publish, number));
        let text = format!(
            "message {number} of the mandatory publish to topic {topic}, with the subject {subject:?}, is for no subscription, and nothing is stored: bind one, or publish without that"
        );
        Err(Refusal::new(Reason::Unroutable, text))
    }

    /// The alternate topic, if there is one: it cannot be deleted while it is used.
    pub(super) fn alternate(&self, config: &TopicConfig) -> Option<TopicId> {
        config.alternate_topic.as_ref().and_then(|name| self.topic_names.get(name.as_str()))
    }

    /// To which topics messages may go from one, in one step.
    pub(super) fn next_topics<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = TopicId> + 'a {
        topic.onward.keys().copied().chain(self.alternate(&topic.config))
    }

    /// A topic and all to which messages may go from it, each after those from which they come.
    pub(super) fn behind(&self, topic: TopicId) -> Vec<TopicId> {
        let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
        self.visit(topic, &mut seen, &mut order);
        order.reverse();
        order
    }

    /// Enters a topic after all that are behind it. It is as deep as topics may be reached, see [`Self::check_onward`].
    fn visit(&self, topic: TopicId, seen: &mut BTreeSet<TopicId>, order: &mut Vec<TopicId>) {
        if !seen.insert(topic) {
            return;
        }
        let next = self.topics.get(&topic).into_iter().flat_map(|topic| self.next_topics(topic));
        // The order is turned round: topics that do not depend on each other come as they were created.
        let next: BTreeSet<TopicId> = next.collect();
        next.into_iter().rev().for_each(|next| self.visit(next, seen, order));
        order.push(topic);
    }

    /// Whether messages of one topic may be passed on to another one: they must not come back (`BINDING_LOOP`), and must not be
    /// stored in too many topics (`LIMIT_REACHED`). `from`: `None` for a topic that is to be created.
    pub(crate) fn check_onward(
        &self,
        from: Option<TopicId>,
        to: TopicId,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let behind: BTreeSet<TopicId> = self.behind(to).into_iter().collect();
        if from.is_some_and(|from| behind.contains(&from)) {
            let name = |id| self.topic_name(id).map(ToString::to_string).unwrap_or_default();
            let (from, to) = (from.map(name).unwrap_or_default(), name(to));
            return Err(loops(&from, &to));
        }
        let max = limits.topics_reached_max as usize;
        let too_many = |topic: &&Topic| {
            let reached: BTreeSet<TopicId> = self.behind(topic.id).into_iter().collect();
            let before = from.is_some_and(|from| reached.contains(&from));
            // The topic itself is among them.
            before && reached.union(&behind).count() > max + 1
        };
        let mut passing = self.topics.values().filter(|topic| topic.passes_on() || Some(topic.id) == from);
        match passing.find(too_many) {
            None if behind.len() <= max => Ok(()),
            topic => {
                let topic = topic.map_or("the topic".to_owned(), |topic| format!("topic {}", topic.name));
                let text = format!(
                    "messages of {topic} would go on to more than {max} topics: bind subscriptions to fewer topics instead"
                );
                Err(Refusal::new(Reason::LimitReached, text))
            }
        }
    }

    /// Whether a topic of that name, there or to be created, may have these settings.
    pub(crate) fn check_alternate(
        &self,
        name: &TopicName,
        config: &TopicConfig,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let Some(alternate) = &config.alternate_topic else { return Ok(()) };
        if alternate == name {
            return Err(loops(name, name));
        }
        let to = self.target_topic(alternate, format_args!("topic {name} passes"))?;
        self.check_reachable((name, config), to)?;
        let from = self.topic_names.get(name.as_str());
        self.check_onward(from, to, limits)
    }

    /// The topic of that alternate topic, if there is one.
    pub(crate) fn alternate_of(&self, name: &TopicName) -> Option<&TopicName> {
        let mut topics = self.topics.values().filter(|topic| !topic.is_doomed());
        topics.find(|topic| topic.config.alternate_topic.as_ref() == Some(name)).map(|topic| &topic.name)
    }

    /// A topic whose alternate topic is not there, although it must be.
    pub(super) fn missing_alternate(&self) -> Option<TopicId> {
        let mut topics = self.topics.values().filter(|topic| !topic.is_doomed());
        let misses = |topic: &&Topic| {
            topic.config.alternate_topic.is_some() && self.alternate(&topic.config).is_none()
        };
        topics.find(misses).map(|topic| topic.id)
    }

    /// A topic whose messages come back to it, or go to one that is deleted.
    pub(super) fn topic_in_a_loop(&self) -> Option<TopicId> {
        let mut topics = self.topics.values().filter(|topic| topic.passes_on());
        let wrong = |topic: &&Topic| {
            let there = |id: TopicId| self.topics.get(&id).is_some_and(|topic| !topic.is_doomed());
            let mut next = self.next_topics(topic);
            let lost = topic.onward.keys().any(|id| !there(*id));
            !topic.is_doomed() && (lost || next.any(|next| self.behind(next).contains(&topic.id)))
        };
        topics.find(wrong).map(|topic| topic.id)
    }

    /// A topic is deleted: it passes nothing on, and gets nothing.
    pub(crate) fn unbind_topics(&mut self, id: TopicId, ctx: &mut Context<'_>) {
        let targets: Vec<TopicId> =
            self.topics.get(&id).into_iter().flat_map(|t| t.onward.keys().copied()).collect();
        for (from, to) in targets.into_iter().map(|to| (id, to)) {
            let gone =
                self.topics.get_mut(&from).map(|topic| topic.unbind_topic_wholly(to)).unwrap_or_default();
            gone.values().for_each(|number| ctx.touch(RowKey::TopicBinding(from, to, *number)));
        }
        for topic in self.topics.values_mut().filter(|topic| topic.onward.contains_key(&id)) {
            let gone = topic.unbind_topic_wholly(id);
            gone.values().for_each(|number| ctx.touch(RowKey::TopicBinding(topic.id, id, *number)));
        }
    }
}

/// The messages of a stretch that were not discarded.
fn stored((start, count): Stretch, discarded: &[Discarded]) -> Vec<Stretch> {
    let discarded = discarded.iter().map(|d| (start + u64::from(d.first), u64::from(d.count)));
    without(&[(start, count)], &discarded.collect::<Vec<Stretch>>())
}

fn subject_of<'a>(publish: &PublishView<'a>, number: u64) -> &'a str {
    NumberedRuns::new(publish.runs).of((number, 1)).next().map_or("", |(_, run)| run.subject)
}

fn loops(from: impl std::fmt::Display, to: impl std::fmt::Display) -> Refusal {
    let text = format!(
        "messages of topic {from} cannot be passed on to topic {to}: from there they would come back to it"
    );
    Refusal::new(Reason::BindingLoop, text)
}
