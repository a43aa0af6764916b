//! Merges small blocks to save memory. A *block* holds a topic's message payloads in one log entry.
//!
//! A message that was published alone forms its own block, and every node keeps about 300 bytes in memory per block.
//! When a group retains very many entries, its leader reads small consecutive blocks and rewrites hundreds of messages
//! as one block. It starts with the oldest, because messages that will be consumed soon are not worth rewriting.
//!
//! The small blocks that make up a merged block are its *parts*. A *step* merges a bounded amount and makes one
//! proposal.

use super::block_work::{LeaderTerm, Proposal, STEP_BYTES_MAX, StepResult, append_fragment};
use crate::data::delivery::BlockReader;
use bytes::{Bytes, BytesMut};
use quorate_machine::{MergedBlock, Op, Shard, SmallBlocks};
use quorate_types::{TopicId, simulation};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The minimum number of consecutive small blocks worth merging. Fewer cost little memory.
const PARTS_MIN: u64 = 64;
/// Maximum number of blocks that one step examines. No entry can be applied during that time.
const VISITS_MAX: usize = 2_500;
/// Maximum number of blocks that one step merges. Publishes wait while these are read, and while each node applies the
/// result.
const STEP_PARTS_MAX: usize = 1_024;
/// The delay after a complete pass over all blocks.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Merges a group's blocks until the term ends. `entries_min` is
/// [`quorate_consensus::ConsensusOptions::merge_entries_min`].
pub(super) async fn run(term: &LeaderTerm, entries_min: u64) {
    let parts_min = usize::try_from(entries_min.clamp(2, PARTS_MIN)).unwrap_or(usize::MAX);
    let (mut needs_merge, mut resume_at) = (term.group.needs_merge(), None);
    while needs_merge.wait_for(|is_needed| *is_needed).await.is_ok() && !term.has_ended() {
        let has_succeeded = term.run_step(step(term, parts_min, &mut resume_at)).await.is_some();
        if has_succeeded && resume_at.is_none() {
            sleep(REPEAT_AFTER).await;
        }
    }
}

/// Merges runs of at least `parts_min` blocks, from the topic and offset `resume_at`. `None` means the first topic.
async fn step(term: &LeaderTerm, parts_min: usize, resume_at: &mut Option<(TopicId, u64)>) -> StepResult {
    let find_blocks = |shard: &Shard| shard.find_small_blocks(*resume_at, parts_min, VISITS_MAX);
    let (candidates, next) = term.group.read(|m| m.shard().map(find_blocks)).unwrap_or_default();
    *resume_at = next;
    let mut reader = BlockReader::new(Arc::clone(&term.messages));
    let mut batch = MergeBatch::default();
    for small in candidates {
        if batch.is_full(&small) {
            // The next step begins with this block.
            *resume_at = Some((small.topic, small.first));
            break;
        }
        let mut bodies = Vec::new();
        for slice in &small.slices {
            let Some(slice_bodies) = reader.bodies(slice).await? else { break };
            bodies.extend(slice_bodies);
        }
        batch.add(small, bodies);
    }
    Ok(batch.into_proposal().into_iter().collect())
}

/// The blocks that one proposal writes.
#[derive(Default)]
struct MergeBatch {
    blocks: Vec<MergedBlock>,
    /// The encoded messages of all blocks.
    fragments: BytesMut,
    part_count: usize,
}

impl MergeBatch {
    fn is_full(&self, next: &SmallBlocks) -> bool {
        let bytes = next.bytes.saturating_add(self.fragments.len() as u64);
        let exceeds_limit = bytes > STEP_BYTES_MAX || self.part_count + next.parts.len() > STEP_PARTS_MAX;
        exceeds_limit && !self.blocks.is_empty()
    }

    /// Adds one merged block. Does nothing if one of its messages was deleted in the meantime.
    fn add(&mut self, small: SmallBlocks, mut bodies: Vec<Bytes>) {
        let SmallBlocks { topic, first, parts, .. } = small;
        let count: u64 = parts.iter().map(|part| u64::from(part.count)).sum();
        if bodies.len() as u64 != count {
            return;
        }
        if simulation::bug_enabled("merging blocks mixes up messages") {
            bodies.reverse();
        }
        let fragment_bytes = append_fragment(&mut self.fragments, &bodies);
        self.part_count += parts.len();
        self.blocks.push(MergedBlock { topic, first, parts, fragment_bytes });
    }

    /// Returns the proposal, or `None` if there is nothing to merge.
    fn into_proposal(self) -> Option<Proposal> {
        let op = (!self.blocks.is_empty()).then_some(Op::MergeBlocks { blocks: self.blocks })?;
        Some(Proposal { op, fragment: self.fragments.freeze().into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::{MergeSource, block};

    fn small_blocks(parts: usize, bytes: u64) -> SmallBlocks {
        let parts = (0..parts as u64).map(|index| MergeSource { index, count: 1 }).collect();
        SmallBlocks { topic: TopicId::new(1), first: 10, parts, slices: Vec::new(), bytes }
    }

    #[test]
    fn messages_are_merged_unless_one_was_deleted() {
        let mut step = MergeBatch::default();
        step.add(small_blocks(3, 3), vec!["a".into(), "b".into(), "c".into()]);
        step.add(small_blocks(3, 3), vec!["d".into(), "e".into()]);
        step.add(small_blocks(2, 2), vec!["f".into(), "g".into()]);
        assert_eq!(step.blocks.iter().map(|block| block.parts.len()).collect::<Vec<_>>(), [3, 2]);
        let second = step.blocks[0].fragment_bytes;
        let fragments = step.fragments.freeze();
        assert_eq!(block::bodies(&fragments, 0, 0, 3).unwrap(), ["a", "b", "c"]);
        assert_eq!(block::bodies(&fragments, second, 0, 2).unwrap(), ["f", "g"]);
    }

    #[test]
    fn a_step_is_bounded() {
        let mut step = MergeBatch::default();
        assert!(!step.is_full(&small_blocks(2, 10 << 20)), "the first block always fits");
        step.add(small_blocks(1, 1), vec!["a".into()]);
        assert!(!step.is_full(&small_blocks(2, 1_000)));
        assert!(step.is_full(&small_blocks(2, 10 << 20)));
        assert!(step.is_full(&small_blocks(STEP_PARTS_MAX, 1_000)));
    }
}
