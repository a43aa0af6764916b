//! Extracts the payloads that a backup needs from a log entry: the complete fragments that contain retained messages.
//!
//! A *fragment* holds the encoded messages of one publish (see [`crate::block`]). A topic's [`Block`] records where
//! some of the topic's messages are in the entry's payloads.

use super::EncodedRow;
use crate::block::{BlockError, fragment, span};
use crate::codec::encode_row;
use crate::rows::RowKey;
use crate::shard::Block;
use bytes::Bytes;
use std::ops::Range;

/// A log entry of the source shard, with the topic blocks that refer to it.
#[derive(Clone, Debug)]
pub struct SourceEntry {
    pub(super) index: u64,
    /// Each block with the key of its row.
    pub(super) blocks: Vec<(RowKey, Block)>,
}

/// A self-contained part of a log entry: topic blocks and their payloads. It shares no payloads with other parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtractedEntry {
    /// The rows of the blocks. Their fragment positions are relative to the start of `payload`.
    pub rows: Vec<EncodedRow>,
    /// The fragments, concatenated.
    pub payload: Bytes,
}

impl SourceEntry {
    /// The index of the entry in the log of the source shard.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Extracts the needed fragments from the entry's payloads, in parts that are as small as possible. Topics that
    /// share messages also share them in the backup.
    ///
    /// # Errors
    /// [`BlockError`] if the payloads do not belong to this entry.
    pub fn extract(self, payloads: &Bytes) -> Result<Vec<ExtractedEntry>, BlockError> {
        let mut spans = Vec::with_capacity(self.blocks.len());
        for (key, block) in self.blocks {
            let slot = block.origin.as_ref().map_or(0, |origin| origin.slot);
            spans.push((span(payloads, block.fragment, slot, block.count)?, key, block));
        }
        spans.sort_by_key(|(span, key, _)| (span.start, *key));
        let mut parts: Vec<Part> = Vec::new();
        for (span, key, block) in spans {
            match parts.last_mut() {
                Some(part) if span.start < part.range.end => {
                    part.range.end = part.range.end.max(span.end);
                    part.blocks.push((key, block));
                }
                // A span that overlaps no earlier span begins a new part.
                _ => parts.push(Part { range: span, blocks: vec![(key, block)] }),
            }
        }
        Ok(parts.into_iter().map(|part| part.extract(payloads)).collect())
    }

    /// Like [`SourceEntry::extract`], for an entry whose payloads are lost. Each message is replaced by `placeholder`.
    #[must_use]
    pub fn extract_lost(self, placeholder: &[u8]) -> Vec<ExtractedEntry> {
        let extract_block = |(key, block): (RowKey, Block)| {
            let slot = block.origin.as_ref().map_or(0, |origin| origin.slot);
            let payloads = fragment(&vec![placeholder; slot as usize + block.count as usize]);
            let blocks = vec![(key, Block { fragment: 0, ..block })];
            Part { range: 0..payloads.len(), blocks }.extract(&payloads)
        };
        self.blocks.into_iter().map(extract_block).collect()
    }
}

/// Blocks whose fragments overlap, and which are therefore extracted together.
struct Part {
    /// The byte range of the entry's payloads that the blocks cover.
    range: Range<usize>,
    blocks: Vec<(RowKey, Block)>,
}

impl Part {
    fn extract(self, payloads: &Bytes) -> ExtractedEntry {
        let begin = u32::try_from(self.range.start).unwrap_or(u32::MAX);
        let row = |(key, block): (RowKey, Block)| {
            let fragment = block.fragment.saturating_sub(begin);
            EncodedRow { key: key.encode(), value: encode_row(&with_location(block, 0, fragment, 0)) }
        };
        let payload = Bytes::copy_from_slice(&payloads[self.range]);
        ExtractedEntry { rows: self.blocks.into_iter().map(row).collect(), payload }
    }
}

/// Returns the block with a different location in the log. In a backup, `index` and `entry_bytes` are 0.
pub(super) fn with_location(block: Block, index: u64, fragment: u32, entry_bytes: u32) -> Block {
    Block { index, fragment, entry_bytes, ..block }
}
