//! Message tracing: the current state of one message in each subscription, and its outcome if the node still remembers
//! it.

use super::peek::PeekedRun;
use crate::message::finished::FinishedRun;
use crate::shard::{Block, Shard, Subscription};
use quorate_types::message::Headers;
use quorate_types::{Selector, SubscriptionName, TopicId};

/// The most runs (ranges of messages in one state) that one trace visits across all subscriptions, to bound its cost.
const RUNS_MAX: u32 = 100_000;

/// The state of a traced message in one subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRoute {
    /// The subscription's name.
    pub subscription: SubscriptionName,
    /// The current selectors that match the message. Empty if the message is no longer retained.
    pub selectors: Vec<Selector>,
    /// Whether the subscription's backfill (the routing of the topic's older messages) has yet to reach the message.
    pub awaits_backfill: bool,
    /// The copies of the message that the subscription still holds, either unsettled or as a dead letter. There are
    /// several only if the message was routed more than once. If this and `outcomes` are empty and the search is
    /// complete, the message has not been routed here or its outcome is no longer remembered.
    pub occurrences: Vec<PeekedRun>,
    /// The message's outcomes, oldest first. There are several if it was routed more than once.
    pub outcomes: Vec<FinishedRun>,
    /// Whether the whole subscription was searched. If not, the message may be unsettled in the remaining part.
    pub is_complete: bool,
}

impl Shard {
    /// Traces a message through the subscriptions that are bound to its topic, have it unsettled, or have an outcome
    /// for it, ordered by name. Visits up to 100,000 runs, and also lists the subscriptions that it could not search
    /// completely. `outcomes` are the remembered outcomes of the message.
    pub fn trace(
        &self,
        topic: TopicId,
        offset: u64,
        subject: &str,
        headers: &Headers<'_>,
        outcomes: &[FinishedRun],
    ) -> Vec<TraceRoute> {
        let Some(topic_state) = self.topics.get(&topic) else { return Vec::new() };
        let block = topic_state.block_at(offset).map(|(_, block)| block);
        let block = block.as_deref();
        let replaced_subject =
            block.and_then(Block::death).and_then(|death| death.next_address.subject.as_ref());
        let subject = replaced_subject.map_or(subject, |subject| subject.as_str());
        let has_unsettled = block.is_some_and(|block| block.unsettled > 0);
        let mut visits_left = RUNS_MAX;
        let names =
            self.subscription_names.iter().filter_map(|(n, id)| Some((n, self.subscriptions.get(id)?)));
        let route = |(name, subscription): (&SubscriptionName, &Subscription)| {
            let (occurrences, is_complete) = if has_unsettled {
                self.find_occurrences(subscription, (topic, offset), &mut visits_left)
            } else {
                (Vec::new(), true)
            };
            let matching = outcomes.iter().filter(|outcomes| outcomes.subscription == subscription.id);
            let outcomes: Vec<FinishedRun> = matching.copied().collect();
            let backfill = topic_state.backfills.get(&subscription.id);
            let is_bound = topic_state.bindings.contains_key(&subscription.id) || backfill.is_some();
            if !is_bound && occurrences.is_empty() && outcomes.is_empty() && is_complete {
                return None;
            }

            let selects = |s: &Selector| block.is_some() && s.matches(subject, headers);
            let selections = topic_state.selections(subscription.id);
            let selectors =
                selections.filter(|(selector, offsets)| offsets.contains(&offset) && selects(selector));
            Some(TraceRoute {
                subscription: name.clone(),
                selectors: selectors.map(|(selector, _)| selector.clone()).collect(),
                awaits_backfill: backfill.is_some_and(|backfill| backfill.cursor <= offset),
                occurrences,
                outcomes,
                is_complete,
            })
        };
        names.filter_map(route).collect()
    }

    /// Returns all occurrences of a message in a subscription, and whether the whole subscription was searched.
    fn find_occurrences(
        &self,
        subscription: &Subscription,
        (topic, offset): (TopicId, u64),
        visits_left: &mut u32,
    ) -> (Vec<PeekedRun>, bool) {
        let mut occurrences = Vec::new();
        for (start, queued) in subscription.runs_near_offset(offset) {
            if *visits_left == 0 {
                return (occurrences, false);
            }
            *visits_left -= 1;
            let run = queued.messages();
            if run.topic == topic
                && let Some(skipped) = offset.checked_sub(run.offset).filter(|skipped| *skipped < run.count)
                && start + skipped >= subscription.purge_end(queued.is_leased())
            {
                occurrences.extend(self.peek_queued(start + skipped, queued.part(skipped, 1)));
            }
        }
        let dead = subscription.dead_letters.next_from_topic(topic, (offset, offset.saturating_add(1)));
        occurrences.extend(dead.and_then(|(number, _)| self.peek_dead(subscription, number, number)));
        (occurrences, true)
    }
}
