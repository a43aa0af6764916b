//! Message tracing: the current state of one message in each queue, and its outcome if the node still remembers
//! it.

use super::peek::PeekedRun;
use crate::message::finished::FinishedRun;
use crate::shard::{Block, Queue, Shard};
use quorate_types::message::Headers;
use quorate_types::{QueueName, Selector, TopicId};

/// The most runs (ranges of messages in one state) that one trace visits across all queues, to bound its cost.
const RUNS_MAX: u32 = 100_000;

/// The state of a traced message in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRoute {
    /// The queue's name.
    pub queue: QueueName,
    /// The current selectors that match the message. Empty if the message is no longer retained.
    pub selectors: Vec<Selector>,
    /// Whether the queue's backfill (the routing of the topic's older messages) has yet to reach the message.
    pub awaits_backfill: bool,
    /// The copies of the message that the queue still holds, either unsettled or as a dead letter. There are
    /// several only if the message was routed more than once. If this and `outcomes` are empty and the search is
    /// complete, the message has not been routed here or its outcome is no longer remembered.
    pub occurrences: Vec<PeekedRun>,
    /// The message's outcomes, oldest first. There are several if it was routed more than once.
    pub outcomes: Vec<FinishedRun>,
    /// Whether the whole queue was searched. If not, the message may be unsettled in the remaining part.
    pub is_complete: bool,
}

impl Shard {
    /// Traces a message through the queues that are bound to its topic, have it unsettled, or have an outcome
    /// for it, ordered by name. Visits up to 100,000 runs, and also lists the queues that it could not search
    /// completely. `outcomes` are the remembered outcomes of the message.
    pub fn trace(
        &self,
        topic: TopicId,
        offset: u64,
        routing_key: &str,
        headers: &Headers<'_>,
        outcomes: &[FinishedRun],
    ) -> Vec<TraceRoute> {
        let Some(topic_state) = self.topics.get(&topic) else { return Vec::new() };
        let block = topic_state.block_at(offset).map(|(_, block)| block);
        let block = block.as_deref();
        let replaced_routing_key =
            block.and_then(Block::death).and_then(|death| death.next_address.routing_key.as_ref());
        let routing_key = replaced_routing_key.map_or(routing_key, |routing_key| routing_key.as_str());
        let has_unsettled = block.is_some_and(|block| block.unsettled > 0);
        let mut visits_left = RUNS_MAX;
        let names = self.queue_names.iter().filter_map(|(n, id)| Some((n, self.queues.get(id)?)));
        let route = |(name, queue): (&QueueName, &Queue)| {
            let (occurrences, is_complete) = if has_unsettled {
                self.find_occurrences(queue, (topic, offset), &mut visits_left)
            } else {
                (Vec::new(), true)
            };
            let matching = outcomes.iter().filter(|outcomes| outcomes.queue == queue.id);
            let outcomes: Vec<FinishedRun> = matching.copied().collect();
            let backfill = topic_state.backfills.get(&queue.id);
            let is_bound = topic_state.bindings.contains_key(&queue.id) || backfill.is_some();
            if !is_bound && occurrences.is_empty() && outcomes.is_empty() && is_complete {
                return None;
            }

            let selects = |s: &Selector| block.is_some() && s.matches(routing_key, headers);
            let selections = topic_state.selections(queue.id);
            let selectors =
                selections.filter(|(selector, offsets)| offsets.contains(&offset) && selects(selector));
            Some(TraceRoute {
                queue: name.clone(),
                selectors: selectors.map(|(selector, _)| selector.clone()).collect(),
                awaits_backfill: backfill.is_some_and(|backfill| backfill.cursor <= offset),
                occurrences,
                outcomes,
                is_complete,
            })
        };
        names.filter_map(route).collect()
    }

    /// Returns all occurrences of a message in a queue, and whether the whole queue was searched.
    fn find_occurrences(
        &self,
        queue: &Queue,
        (topic, offset): (TopicId, u64),
        visits_left: &mut u32,
    ) -> (Vec<PeekedRun>, bool) {
        let mut occurrences = Vec::new();
        for (start, queued) in queue.runs_near_offset(offset) {
            if *visits_left == 0 {
                return (occurrences, false);
            }
            *visits_left -= 1;
            let run = queued.messages();
            if run.topic == topic
                && let Some(skipped) = offset.checked_sub(run.offset).filter(|skipped| *skipped < run.count)
                && start + skipped >= queue.purge_end(queued.is_leased())
            {
                occurrences.extend(self.peek_queued(start + skipped, queued.part(skipped, 1)));
            }
        }
        let dead = queue.dead_letters.next_from_topic(topic, (offset, offset.saturating_add(1)));
        occurrences.extend(dead.and_then(|(number, _)| self.peek_dead(queue, number, number)));
        (occurrences, true)
    }
}
