//! Extracts the payloads that a backup needs from a log entry, with one row for each block.

use super::rows::hashed_form;
use crate::block::BlockError;
use crate::codec::encode_row;
use crate::op::restore::EncodedRow;
use crate::rows::RowKey;
use crate::source_entry::{LocatedBlock, Part, SourceEntry};
use crate::vhost::Block;
use bytes::Bytes;

/// A self-contained part of a log entry: topic blocks and their payloads. It shares no payloads with other parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtractedEntry {
    /// The rows of the blocks. Their fragment positions are relative to the start of `payload`.
    pub rows: Vec<EncodedRow>,
    /// The fragments, concatenated.
    pub payload: Bytes,
}

impl SourceEntry {
    /// Extracts the needed fragments from the entry's payloads, in parts that are as small as possible. Topics that
    /// share messages also share them in the backup.
    ///
    /// # Errors
    /// [`BlockError`] if the payloads do not belong to this entry.
    pub fn extract(self, payloads: &Bytes) -> Result<Vec<ExtractedEntry>, BlockError> {
        Ok(self.into_parts(payloads)?.into_iter().map(|part| extract_part(part, payloads)).collect())
    }

    /// Like [`SourceEntry::extract`], for an entry whose payloads are lost. The backup marks them as lost too.
    #[must_use]
    pub fn extract_lost(self) -> Vec<ExtractedEntry> {
        let extract_block = |mut located: LocatedBlock| {
            let payloads = Bytes::from(vec![0; located.block.bytes as usize]);
            located.block.start = 0;
            extract_part(Part { range: 0..payloads.len(), blocks: vec![located] }, &payloads)
        };

        self.blocks.into_iter().map(extract_block).collect()
    }

    /// The key of each block's row, and the form of the row that is hashed.
    pub(super) fn hashed_rows(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.blocks.iter().map(|located| (row_key(located), hashed_form(&located.block)))
    }
}

fn extract_part(part: Part, payloads: &Bytes) -> ExtractedEntry {
    let begin = u32::try_from(part.range.start).unwrap_or(u32::MAX);
    let row = |located: LocatedBlock| {
        let key = row_key(&located);
        let block = Block { index: 0, start: located.block.start.saturating_sub(begin), ..located.block };

        EncodedRow { key, value: encode_row(&block).into() }
    };

    // A small part must not keep its whole entry in memory.
    let is_small = part.range.len() < payloads.len() / 2;
    let payload =
        if is_small { Bytes::copy_from_slice(&payloads[part.range]) } else { payloads.slice(part.range) };

    ExtractedEntry { rows: part.blocks.into_iter().map(row).collect(), payload }
}

fn row_key(located: &LocatedBlock) -> Vec<u8> {
    RowKey::Block(located.topic, located.first).encode()
}
