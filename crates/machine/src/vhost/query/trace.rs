//! Finds the copies of one message that queues still hold. The journal knows the others.

use super::peek::PeekedRun;
use crate::message::event::MessageRef;
use crate::vhost::{Queue, VhostState};
use quorate_types::QueueName;

/// The most runs (ranges of messages in one state) that one trace visits across all queues, to bound its cost.
const RUNS_MAX: u32 = 100_000;

/// The state of a traced message in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRoute {
    /// The queue's name.
    pub queue: QueueName,

    /// Whether the queue's backfill (the routing of the topic's older messages) has yet to reach the message.
    pub awaits_backfill: bool,
    /// The copies of the message that the queue still holds, either unsettled or as a dead letter. There are
    /// several only if the message was routed more than once.
    pub occurrences: Vec<PeekedRun>,

    /// Whether the whole queue was searched. If not, the message may be unsettled in the remaining part.
    pub is_complete: bool,
}

impl VhostState {
    /// Identifies the virtual host's timeline. Log indexes and offsets of another timeline name other messages.
    pub fn timeline(&self) -> u64 {
        self.first_offset
    }

    /// Whether a topic keeps this message for its readers, regardless of any queue.
    pub fn is_retained(&self, message: MessageRef) -> bool {
        if self.mqtt.retained.topic == Some(message.topic) {
            return self.mqtt.retained.get(message.offset).is_some();
        }

        self.topics.get(&message.topic).is_some_and(|topic| {
            (topic.has_retention() || topic.is_compacted()) && topic.block_at(message.offset).is_some()
        })
    }

    /// The queues that hold a message or may still receive it, in order of creation. Visits up to 100,000 runs, and also lists the
    /// queues that it could not search completely.
    pub fn trace(&self, message: MessageRef) -> Vec<TraceRoute> {
        let Some(topic) = self.topics.get(&message.topic) else { return Vec::new() };
        let Some((_, block)) = topic.block_at(message.offset) else { return Vec::new() };
        if block.unsettled == 0 && topic.backfills.is_empty() {
            return Vec::new();
        }

        let mut visits_left = RUNS_MAX;
        let routes = self.live_queues().filter_map(|queue| {
            let (occurrences, is_complete) = self.find_occurrences(queue, message, &mut visits_left);
            let awaits_backfill =
                topic.backfills.get(&queue.id).is_some_and(|backfill| backfill.cursor <= message.offset);

            (awaits_backfill || !occurrences.is_empty() || !is_complete).then(|| TraceRoute {
                queue: queue.name.clone(),
                awaits_backfill,
                occurrences,
                is_complete,
            })
        });
        routes.collect()
    }

    /// Returns all occurrences of a message in a queue, and whether the whole queue was searched.
    fn find_occurrences(
        &self,
        queue: &Queue,
        MessageRef { topic, offset }: MessageRef,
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
