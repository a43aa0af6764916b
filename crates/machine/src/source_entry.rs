//! Finds the parts of a log entry's payloads that are still needed, in order to back them up or to move them.

use crate::block::BlockError;
use crate::op::{MovedBlock, MovedFragments};
use crate::vhost::Block;
use bytes::Bytes;
use quorate_types::TopicId;
use std::ops::Range;

/// A log entry with the topic blocks that refer to it.
#[derive(Clone, Debug)]
pub struct SourceEntry {
    index: u64,
    pub(crate) blocks: Vec<LocatedBlock>,
}

/// A block with its topic and its first offset.
#[derive(Clone, Debug)]
pub(crate) struct LocatedBlock {
    pub(crate) topic: TopicId,
    pub(crate) first: u64,
    pub(crate) block: Block,
}

/// Blocks whose messages overlap, and which are therefore copied together.
pub(crate) struct Part {
    /// The bytes of the entry's payloads that the blocks cover.
    pub(crate) range: Range<usize>,
    pub(crate) blocks: Vec<LocatedBlock>,
}

impl SourceEntry {
    pub(crate) fn new(index: u64) -> Self {
        Self { index, blocks: Vec::new() }
    }

    /// The index of the entry in the log.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Describes the needed parts of the entry's `payloads` for [`crate::Rewrite::Move`], each with its bytes.
    ///
    /// # Errors
    /// [`BlockError`] if the payloads do not belong to this entry.
    pub fn into_moves(self, payloads: &Bytes) -> Result<Vec<(MovedFragments, Bytes)>, BlockError> {
        let index = self.index;
        let to_u32 = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);

        let moves = self.into_parts(payloads)?.into_iter().map(|Part { range, blocks }| {
            let blocks = blocks.iter().map(LocatedBlock::to_moved).collect();
            let moved =
                MovedFragments { index, from: to_u32(range.start), bytes: to_u32(range.len()), blocks };

            (moved, payloads.slice(range))
        });
        Ok(moves.collect())
    }

    pub(crate) fn add(&mut self, topic: TopicId, first: u64, block: Block) {
        // Most entries of a large backlog have one block.
        self.blocks.reserve_exact(usize::from(self.blocks.is_empty()));
        self.blocks.push(LocatedBlock { topic, first, block });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Splits the needed payloads into parts that are as small as possible. Topics that share messages share a part.
    pub(crate) fn into_parts(self, payloads: &Bytes) -> Result<Vec<Part>, BlockError> {
        let mut spans = Vec::with_capacity(self.blocks.len());
        for located in self.blocks {
            let block = &located.block;
            payloads.get(block.byte_range()).ok_or(BlockError { missing: block.count })?;
            spans.push((block.byte_range(), located));
        }
        spans.sort_by_key(|(span, located)| (span.start, located.topic, located.first));

        let mut parts: Vec<Part> = Vec::new();
        for (span, located) in spans {
            match parts.last_mut() {
                Some(part) if span.start < part.range.end => {
                    part.range.end = part.range.end.max(span.end);
                    part.blocks.push(located);
                }
                _ => parts.push(Part { range: span, blocks: vec![located] }),
            }
        }

        Ok(parts)
    }
}

impl LocatedBlock {
    fn to_moved(&self) -> MovedBlock {
        MovedBlock { topic: self.topic, first: self.first, count: self.block.count }
    }
}
