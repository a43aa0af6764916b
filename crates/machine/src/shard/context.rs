//! What an operation may touch beside the state itself, while one entry is applied.

use crate::applied::{Deliver, Effect, LeaseRun};
use crate::changes::Changes;
use crate::ended::Ended;
use crate::rows::RowKey;
use quorate_types::{ConsumerId, Limits, LogId, Millis, NodeId, SubscriptionId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// The smallest step of anything visits a queue, a run and a block: with less, work would never end.
const TRANSITIONS_MIN: u32 = 3;

/// Lives for one entry.
pub(crate) struct Context<'a> {
    /// The entry.
    pub(crate) id: LogId,
    /// Log time.
    pub(crate) now: Millis,
    pub(crate) limits: &'a Limits,
    /// Rows that changed.
    pub(crate) dirty: &'a mut Changes,
    pub(crate) effects: Vec<Effect>,
    /// The replies so far, one behind the other: encoded once, for who asks again and for the chain.
    pub(crate) replies: Vec<u8>,
    /// What left subscriptions for good, joined where it follows and ended alike.
    pub(crate) ended: Vec<Ended>,
    /// Subscriptions that changed: at the end of the entry they grant what is ready.
    pub(crate) subscriptions: BTreeSet<SubscriptionId>,
    /// Topics that changed: at the end of the entry retention looks at them.
    pub(crate) topics: BTreeSet<TopicId>,
    /// Blocks that may have come to rest, or rest no more: topic, first offset, entry.
    pub(crate) rested: BTreeSet<(TopicId, u64, u64)>,
    /// Older entries in which one block more lies.
    pub(crate) shared: BTreeSet<u64>,
    /// Of the entry's whole block.
    pub(crate) block_bytes: u32,
    /// Entries that lost a block of a topic, once for each.
    pub(crate) freed: Vec<u64>,
    /// Transitions that this entry may still make (DESIGN §6.8).
    budget: u32,
    /// Dead letters that it may still make of what is too much in subscriptions that made room before: others are dropped.
    letters: u32,
    /// Runs that it may still look at for marks: what is behind them is marked too early.
    looks: u32,
    /// Steps of work that the operations of this entry have taken ([`Limits::steps_max`]).
    steps: u64,
    /// The same before the present operation.
    steps_before: u64,
    /// Runs granted by this entry, per consumer in the order of the grants.
    deliveries: BTreeMap<ConsumerId, (NodeId, Vec<LeaseRun>)>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(id: LogId, now: Millis, limits: &'a Limits, dirty: &'a mut Changes) -> Self {
        let budget = limits.transitions_max.max(TRANSITIONS_MIN);
        Self {
            id,
            now,
            limits,
            dirty,
            effects: Vec::new(),
            replies: Vec::new(),
            ended: Vec::new(),
            subscriptions: BTreeSet::new(),
            topics: BTreeSet::new(),
            rested: BTreeSet::new(),
            shared: BTreeSet::new(),
            block_bytes: 0,
            freed: Vec::new(),
            budget,
            letters: budget,
            looks: budget,
            steps: 0,
            steps_before: 0,
            deliveries: BTreeMap::new(),
        }
    }

    pub(crate) fn touch(&mut self, key: RowKey) {
        self.dirty.insert(key);
    }

    pub(crate) fn touch_subscription(&mut self, id: SubscriptionId) {
        self.dirty.insert(RowKey::Subscription(id));
        self.subscriptions.insert(id);
    }

    pub(crate) fn touch_topic(&mut self, id: TopicId) {
        self.dirty.insert(RowKey::Topic(id));
        self.topics.insert(id);
    }

    /// What is left of the transitions of this entry.
    pub(crate) fn budget(&self) -> u32 {
        self.budget
    }

    /// Makes one transition, if the entry may make one more.
    pub(crate) fn spend(&mut self) -> bool {
        spend_of(&mut self.budget)
    }

    /// Dead-letters one message more of a subscription that is full again, if the entry may.
    pub(crate) fn spend_letter(&mut self) -> bool {
        spend_of(&mut self.letters)
    }

    /// Looks at one run more for a mark, if the entry may.
    pub(crate) fn spend_look(&mut self) -> bool {
        spend_of(&mut self.looks)
    }

    pub(crate) fn spend_some(&mut self, transitions: u32) {
        self.budget = self.budget.saturating_sub(transitions);
    }

    /// Whether the operations so far have taken all steps of the entry. If not, another one begins.
    pub(crate) fn begin_operation(&mut self) -> bool {
        self.steps_before = self.steps;
        self.steps < u64::from(self.limits.steps_max)
    }

    /// Steps that the present operation may still take.
    pub(crate) fn steps_left(&self) -> u64 {
        u64::from(self.limits.steps_max).saturating_sub(self.steps - self.steps_before)
    }

    pub(crate) fn count_steps(&mut self, steps: u64) {
        self.steps = self.steps.saturating_add(steps);
    }

    /// Runs `work` with the steps that the present operation may still take, and counts the steps that `work` subtracts.
    pub(crate) fn with_steps_left<T>(&mut self, work: impl FnOnce(&mut u64) -> T) -> T {
        let mut steps_left = self.steps_left();
        let result = work(&mut steps_left);
        self.count_steps(self.steps_left() - steps_left);
        result
    }

    /// Notes what left a subscription for good; what goes on where the last one ended becomes one with it.
    pub(crate) fn ended(&mut self, ended: Ended) {
        if self.ended.last_mut().is_none_or(|last| !last.join(&ended)) {
            self.ended.push(ended);
        }
    }

    /// Notes a grant; one that goes on where the last one ended becomes one with it.
    pub(crate) fn deliver(&mut self, node: NodeId, consumer: ConsumerId, run: LeaseRun) {
        let runs = &mut self.deliveries.entry(consumer).or_insert_with(|| (node, Vec::new())).1;
        match runs.last_mut() {
            Some(last) if last.goes_on_with(&run) => last.count += run.count,
            _ => runs.push(run),
        }
    }

    /// A consumer that is gone gets nothing of what this entry granted it.
    pub(crate) fn forget(&mut self, consumer: ConsumerId) {
        self.deliveries.remove(&consumer);
    }

    /// The effects of the entry: deliveries first, then the rest in its order.
    pub(crate) fn into_effects(self) -> Vec<Effect> {
        let deliver = |(consumer, (node, runs))| Effect::Deliver(Deliver { node, consumer, runs });
        self.deliveries.into_iter().map(deliver).chain(self.effects).collect()
    }
}

/// Takes one of an allowance, if there is one left.
fn spend_of(left: &mut u32) -> bool {
    let may = *left > 0;
    *left = left.saturating_sub(1);
    may
}

impl LeaseRun {
    fn goes_on_with(&self, next: &Self) -> bool {
        self.topic == next.topic
            && self.attempt == next.attempt
            && self.position + self.count == next.position
            && self.offset + self.count == next.offset
            && self.granted_before + self.count == next.granted_before
    }
}
