//! Tries waiting dead letters again after their routes may have changed. One *pass* tries each of them once, oldest first.

use crate::context::Context;
use crate::message::provenance::Address;
use crate::paged::Keyed;
use crate::vhost::{DeadLetters, DeadRun, MoveState, VhostState};
use quorate_topology::Routing;
use quorate_types::{QueueId, QueueName, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A change restarts the pass, so that no message overtakes an older one. After this many restarts the pass is finished first,
/// because constant changes would otherwise block the newer messages forever.
const RESTARTS_MAX: u8 = 16;

/// The steps of finding out whether a change concerns one queue or topic.
const STEPS_PER_VISIT: u64 = 5;

/// The retries of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retry {
    /// The addresses with which dead letters have waited, since none was waiting.
    addresses: BTreeSet<Address>,
    /// The numbers that the current pass has not tried yet.
    untried: Range<u64>,
    restarts: u8,
}

impl DeadLetters {
    /// Whether the leader has work here, even if all destinations stay full.
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.messages > 0 || self.untried_runs().next().is_some()
    }

    /// The rest of the current pass.
    pub(crate) fn untried_runs(&self) -> impl Iterator<Item = Keyed<'_, DeadRun>> {
        self.moving_in(self.retry.untried.clone())
    }

    pub(crate) fn start_retry(&mut self) {
        if self.waiting.messages == 0 {
            return;
        }

        self.retry.restarts = self.retry.restarts.saturating_add((self.retry.untried.start > 0).into());
        if self.retry.restarts <= RESTARTS_MAX {
            self.retry.untried = 0..self.next_number;
        }
    }

    /// Records an attempt to move the next dead letters, up to the number `end`.
    pub(crate) fn record_attempt(&mut self, end: u64) {
        self.retry.untried.start = end.min(self.retry.untried.end);
    }

    /// Asks for a retry when the routes of this address change.
    pub(crate) fn watch(&mut self, address: &Address) {
        self.retry.addresses.insert(address.clone());
    }

    /// Whether a change to the bindings of these queues can end a wait.
    fn depend_on(&self, rebound: &BTreeSet<QueueId>) -> bool {
        self.has(MoveState::Unrouted) || self.awaited_queues().any(|id| rebound.contains(&id))
    }

    /// Ends a pass that is complete, and begins the next if that had to wait.
    pub(crate) fn resume_retries(&mut self) {
        if self.waiting.messages == 0 {
            self.retry = Retry::default();
        } else if self.untried_runs().next().is_none() {
            let was_postponed = std::mem::take(&mut self.retry.restarts) > RESTARTS_MAX;
            self.retry.untried = 0..if was_postponed { self.next_number } else { 0 };
        }
    }
}

impl VhostState {
    /// Starts a pass in each queue whose waiting dead letters this entry may have given other routes.
    pub(crate) fn retry_rerouted(&mut self, ctx: &mut Context) {
        let changes = std::mem::take(&mut ctx.rerouted_topics);
        let names = std::mem::take(&mut ctx.new_queues);
        if changes.is_empty() && names.is_empty() {
            return;
        }

        let topics = BTreeSet::from_iter(changes.iter().map(|(topic, _)| *topic));
        let rebound = self.rebound_queues(&changes).filter(|_| names.is_empty());
        let sources = self.moves.stalled.iter().chain(&ctx.changed_queues).chain(&ctx.changed_earlier);

        let mut steps = self.moves.stalled.len() as u64 * STEPS_PER_VISIT;
        let mut known: BTreeMap<&Address, bool> = BTreeMap::new();
        let mut affected = Vec::new();
        for queue in sources.filter_map(|id| self.queues.get(id)) {
            if rebound.as_ref().is_some_and(|rebound| !queue.dead_letters.depend_on(rebound)) {
                continue;
            }

            let mut addresses = queue.dead_letters.retry.addresses.iter();
            if addresses.any(|address| {
                *known
                    .entry(address)
                    .or_insert_with(|| self.is_rerouted(address, &topics, &names, &mut steps))
            }) {
                affected.push(queue.id);
            }
        }

        ctx.count_steps(steps);
        for id in affected {
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.dead_letters.start_retry();
                ctx.touch_queue(id);
            }
        }
    }

    /// The only queues that these changes add to routes or take from them. `None` if others can be affected too.
    fn rebound_queues(&self, changes: &BTreeSet<(TopicId, Option<QueueId>)>) -> Option<BTreeSet<QueueId>> {
        let queues = changes.iter().map(|(topic, queue)| {
            let config = &self.topics.get(topic)?.config;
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

        self.reachable_topics(first)
            .inspect(|_| *steps += STEPS_PER_VISIT)
            .any(|topic| topics.contains(&topic.id) || (may_be_named && topic.routes_by_name()))
    }
}
