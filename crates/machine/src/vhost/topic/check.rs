//! The invariants of one topic.

use super::Topic;
use crate::vhost::Queues;
use std::ops::Range;

impl Topic {
    /// Checks the blocks, bindings and indexes, and passes a description of each violation to `report`.
    pub(crate) fn check(&self, queues: &Queues, report: &mut impl FnMut(&str)) {
        if let Some(offset) = self.cancelled.iter().find(|offset| self.block_at(**offset).is_none()) {
            report(&format!("offset {offset} is recorded as cancelled, but is not stored"));
        }

        if !self.blocks.is_consistent() {
            report("the pages of its blocks do not match their summaries");
        }
        for ((offset, block), actual) in self.blocks.iter().zip(self.count_unsettled(queues)) {
            let recorded = block.unsettled;
            if actual != recorded {
                report(&format!(
                    "block at offset {offset} has {actual} unsettled messages, but records {recorded}"
                ));
            }
        }
        if self.can_be_removed() {
            report("it was deleted and is empty, but was not removed");
        }
        if self.is_deleted && (self.has_bindings() || !self.sources.is_empty()) {
            report("it was deleted, but has bindings");
        }

        for (id, backfill) in &self.backfills {
            let is_linked = queues.get(id).is_some_and(|queue| queue.topic_ids().any(|id| id == self.id));
            if !is_linked || backfill.cursor > self.next_offset {
                report(&format!("the backfill cursor of queue {id} is invalid"));
            }
        }
        for ((id, number), binding) in &self.removed_bindings {
            if self.backfills.get(id).is_none_or(|backfill| backfill.cursor >= binding.offsets.end) {
                report(&format!("no backfill needs the removed binding {number}"));
            }
        }
        let lacks_block = self.superseded.blocks().any(|first| self.blocks.get(first).is_none());
        if lacks_block || !self.key_index.is_consistent() || !self.key_index_matches_blocks() {
            report("the key index does not match its blocks");
        }
        if !self.message_ids.is_consistent() {
            report("the index of message IDs does not match its records");
        }
    }

    /// Counts the unsettled messages and dead letters in each block, once for each queue.
    fn count_unsettled(&self, queues: &Queues) -> Vec<u64> {
        let blocks: Vec<Range<u64>> =
            self.blocks.iter().map(|(first, block)| first..first + u64::from(block.count)).collect();
        let mut counts = vec![0; blocks.len()];

        let runs = queues
            .values()
            .flat_map(|s| s.runs().chain(s.dead_letters().runs().iter().map(|(_, dead_run)| dead_run.run)));
        for run in runs.filter(|run| run.topic == self.id) {
            let end = run.offset + run.count;
            let skipped = blocks.partition_point(|block| block.end <= run.offset);

            for (block, count) in
                blocks.iter().zip(&mut counts).skip(skipped).take_while(|(block, _)| block.start < end)
            {
                *count += end.min(block.end) - run.offset.max(block.start);
            }
        }

        counts
    }
}
