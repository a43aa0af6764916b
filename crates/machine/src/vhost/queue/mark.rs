//! Marks: named points in a queue's progress to which it can later seek.
//! A mark does not retain any messages.
//!
//! For each topic, a mark stores the offset below which all messages were settled. The queue's runs
//! are not indexed by topic, so creating a mark scans them in order of position, within a budget. Offsets
//! normally rise with positions, so a topic's first run is its oldest. That does not hold after a *rewind* (a
//! backfill or a redrive), so every run below [`Queue::last_rewind_position`] is scanned.

use crate::context::Context;
use crate::op_error::{Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::{Queue, Topic, Topics};
use quorate_types::{MarkName, Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A saved offset for each topic of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// Number of the mark's row: the lowest that was free. Stored in the key of the row.
    #[serde(skip)]
    pub(crate) number: u64,
    /// Log time at which the mark was created.
    pub(crate) at: Millis,
    /// The oldest unsettled offset of each topic, sorted by topic.
    pub(crate) offsets: Vec<MarkedOffset>,
}

/// The offset that a [`Mark`] saves for one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MarkedOffset {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
}

/// The oldest unsettled offset of a topic that a scan has found so far.
#[derive(Clone, Copy)]
struct OldestOffset {
    offset: u64,
    /// Whether the remaining runs cannot have an older offset.
    is_final: bool,
}

impl OldestOffset {
    const NOT_FOUND: Self = Self { offset: u64::MAX, is_final: false };
}

impl Mark {
    /// The mark's offset in a topic. `None` if the topic was not bound when the mark was created.
    pub(crate) fn offset(&self, topic: TopicId) -> Option<u64> {
        let index = self.offsets.binary_search_by_key(&topic, |marked| marked.topic).ok()?;
        self.offsets.get(index).map(|marked| marked.offset)
    }
}

impl Queue {
    /// Saves the offsets of the oldest unsettled messages under a name. Replaces an earlier mark with that name.
    pub(crate) fn save_mark(
        &mut self,
        name: &MarkName,
        topics: &Topics,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let existing = self.marks.get(name);
        let max = ctx.limits.marks_max;
        let is_full = existing.is_none() && self.marks.len() >= max as usize;
        refuse_if!(is_full, Limit::Marks { queue: self.name.clone(), max });

        let number = existing.map_or_else(|| self.free_mark_number(), |mark| mark.number);
        let offsets = self.oldest_offsets(topics, ctx);
        self.marks.insert(name.clone(), Mark { number, at: ctx.now, offsets });
        ctx.touch(RowKey::Mark(self.id, number));
        Ok(())
    }

    pub(crate) fn delete_mark(&mut self, name: &MarkName, ctx: &mut Context) -> Result<(), OpError> {
        let mark = self.marks.remove(name).ok_or_else(|| self.mark_not_found(name))?;
        ctx.touch(RowKey::Mark(self.id, mark.number));
        Ok(())
    }

    /// The mark that an operation names.
    pub(crate) fn named_mark(&self, name: &MarkName) -> Result<&Mark, OpError> {
        self.marks.get(name).ok_or_else(|| self.mark_not_found(name))
    }

    fn mark_not_found(&self, name: &MarkName) -> OpError {
        OpError::MarkNotFound { queue: self.name.clone(), mark: name.clone() }
    }

    /// The lowest number that no mark has.
    fn free_mark_number(&self) -> u64 {
        let mut used: Vec<u64> = self.marks.values().map(|mark| mark.number).collect();
        used.sort_unstable();
        (0u64..).zip(&used).find(|(free, used)| free != *used).map_or(used.len() as u64, |(free, _)| free)
    }

    /// The topics that are bound to the queue, ordered by ID.
    pub(crate) fn bound_topics<'a>(&self, topics: &'a Topics) -> Vec<&'a Topic> {
        let topics = self.topics.iter().filter_map(|id| topics.get(id));
        topics.filter(|topic| topic.is_bound_to(self.id)).collect()
    }

    /// For each bound topic, the oldest offset that the queue has not settled or not received yet. If the budget
    /// runs out before a topic is resolved, uses its oldest retained offset: an offset that is too early loses no
    /// message.
    fn oldest_offsets(&self, topics: &Topics, ctx: &mut Context) -> Vec<MarkedOffset> {
        let topics = self.bound_topics(topics);
        let mut oldest_by_topic: BTreeMap<TopicId, OldestOffset> =
            topics.iter().map(|topic| (topic.id(), OldestOffset::NOT_FOUND)).collect();
        let mut unresolved = oldest_by_topic.len();
        let mut runs = self.runs_from(0);
        let mut scanned_all = true;

        while unresolved > 0 {
            let Some((position, queued)) = runs.next() else { break };
            if !ctx.mark_budget.spend() {
                scanned_all = false;
                break;
            }

            let run = queued.messages();
            let end = position.saturating_add(run.count);
            let purge_end = self.purge_end(queued.is_leased());
            if end <= purge_end {
                continue;
            }

            let offset = run.offset + purge_end.saturating_sub(position);
            if let Some(oldest) = oldest_by_topic.get_mut(&run.topic)
                && !oldest.is_final
            {
                oldest.offset = offset.min(oldest.offset);
                oldest.is_final = end > self.last_rewind_position;
                unresolved -= usize::from(oldest.is_final);
            }
        }

        let mut offsets = Vec::with_capacity(topics.len());
        for topic in topics {
            let oldest = oldest_by_topic.get(&topic.id()).copied().unwrap_or(OldestOffset::NOT_FOUND);
            let unsettled_from =
                if scanned_all || oldest.is_final { oldest.offset } else { topic.first_offset() };
            let cursor = topic.backfill(self.id).map_or(topic.next_offset(), |backfill| backfill.cursor);

            offsets.push(MarkedOffset { topic: topic.id(), offset: unsettled_from.min(cursor) });
        }

        offsets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_topology::QueueConfig;
    use quorate_types::{QueueId, QueueName};

    fn mark(number: u64) -> Mark {
        let offsets = vec![
            MarkedOffset { topic: TopicId::new(2), offset: 7 },
            MarkedOffset { topic: TopicId::new(9), offset: 0 },
        ];
        Mark { number, at: Millis::new(1), offsets }
    }

    #[test]
    fn mark_has_offsets_only_for_bound_topics() {
        let of = |topic| mark(0).offset(TopicId::new(topic));
        assert_eq!([of(1), of(2), of(3), of(9)], [None, Some(7), None, Some(0)]);
    }

    #[test]
    fn new_mark_takes_the_lowest_free_number() {
        let name = QueueName::parse("s").unwrap();
        let mut queue = Queue::new(QueueId::new(1), name, QueueConfig::default());
        for number in [2, 0, 1] {
            let name = MarkName::parse(&format!("m{number}")).unwrap();
            queue.marks.insert(name, mark(number));
        }
        assert_eq!(queue.free_mark_number(), 3);
        queue.marks.remove("m1");
        assert_eq!(queue.free_mark_number(), 1);
        queue.marks.clear();
        assert_eq!(queue.free_mark_number(), 0);
    }
}
