//! The log entries whose payloads a virtual host still needs.

use crate::context::Context;
use crate::op::applied::Effect;
use crate::paged::{Fields, Ranks, Record, Table, Totals};
use crate::rows::RowKey;
use crate::source_entry::SourceEntry;
use crate::vhost::VhostState;
use std::ops::Range;

/// An entry of this size or more is never moved: each takes about 200 bytes of memory, which is little in comparison.
const MOVABLE_BYTES_MAX: u32 = 512 << 10;
/// A smaller entry is moved if it has fewer messages than this, because it then takes over 3 bytes for each.
const MOVABLE_MESSAGES_MAX: u64 = 64;
/// An entry below this size is moved whatever its messages, because it is too small for compaction to free it.
const TINY_BYTES_MAX: u32 = 8 << 10;

/// The order of the entries that are worth moving.
const BY_MOVABLE: usize = 0;
/// The total that counts the entries that are worth moving.
const MOVABLE: usize = 0;

/// A log entry that the topics of a virtual host still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedEntry {
    /// Number of blocks of all topics, at least 1.
    pub(crate) blocks: u64,
    /// Number of messages in these blocks.
    pub(crate) messages: u64,
    /// Size of all payloads in the entry. They all stay on disk.
    pub(crate) bytes: u32,
}

impl RetainedEntry {
    fn is_movable(&self) -> bool {
        self.bytes < TINY_BYTES_MAX
            || (self.bytes < MOVABLE_BYTES_MAX && self.messages < MOVABLE_MESSAGES_MAX)
    }
}

impl Record for RetainedEntry {
    fn row_key(_: u64, bound: u64) -> RowKey {
        RowKey::EntryPage(bound)
    }

    fn extent(&self) -> u64 {
        1
    }

    fn totals(&self) -> Totals {
        [self.is_movable().into(), 0, 0]
    }

    fn ranks(&self) -> Ranks {
        [self.is_movable().then_some(0), None, None]
    }

    fn span(&self) -> Range<u64> {
        0..0
    }

    fn to_fields(&self, _: &mut Table) -> Fields {
        let mut fields = Fields::default();
        fields[1..5].copy_from_slice(&[1, self.blocks, self.messages, self.bytes.into()]);
        fields
    }

    fn from_fields(fields: &Fields, _: &[&[u8]]) -> Option<Self> {
        let [_, _, blocks, messages, bytes, ..] = *fields;

        (blocks > 0).then_some(Self { blocks, messages, bytes: bytes.try_into().ok()? })
    }

    fn predict_next(_: &mut Fields) {}
}

impl VhostState {
    /// Number of log entries that have retained blocks.
    pub fn retained_entries(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The size of all payloads in a retained log entry.
    pub fn payload_bytes_of(&self, index: u64) -> Option<u32> {
        self.entries.get(index).map(|entry| entry.bytes)
    }

    /// Number of retained log entries that are so small that moving their payloads into one entry saves memory.
    pub fn movable_entries(&self) -> u64 {
        self.entries.total(MOVABLE)
    }

    /// Indexes of the log entries whose payloads are still needed, in ascending order.
    pub(crate) fn live_blocks(&self) -> Vec<u64> {
        self.entries.iter().map(|(index, _)| index).collect()
    }

    /// The oldest log entries from index `from` on that are worth moving, with their blocks. Stops once they reach
    /// `bytes_max` or `blocks_max`, but returns at least two entries, or none. The copy of a single entry would be just as
    /// small, so the leader would copy it forever.
    pub fn entries_to_move(&self, from: u64, bytes_max: u64, blocks_max: u64) -> Vec<SourceEntry> {
        let mut indexes = Vec::new();
        let mut bytes = 0;
        let mut blocks = 0;

        for (index, entry) in self.entries.ranked_in(BY_MOVABLE, from) {
            if indexes.len() >= 2 && (bytes >= bytes_max || blocks >= blocks_max) {
                break;
            }
            indexes.push(index);
            bytes += u64::from(entry.bytes);
            blocks += entry.blocks;
        }

        let entries = self.source_entries(&indexes);
        if entries.len() >= 2 { entries } else { Vec::new() }
    }

    /// Finds the blocks in these log entries, whose indexes must be ascending. Leaves out entries without blocks.
    pub(crate) fn source_entries(&self, indexes: &[u64]) -> Vec<SourceEntry> {
        let Some((first, last)) = indexes.first().zip(indexes.last()) else { return Vec::new() };
        let mut entries: Vec<SourceEntry> = indexes.iter().map(|index| SourceEntry::new(*index)).collect();

        for topic in self.topics.values() {
            for (offset, block) in topic.blocks().candidates(*first..last.saturating_add(1)) {
                if (*first..=*last).contains(&block.index)
                    && let Ok(found) = indexes.binary_search(&block.index)
                {
                    entries[found].add(topic.id(), offset, block.into_owned());
                }
            }
        }

        entries.retain(|entry| !entry.is_empty());
        entries
    }

    /// Records the blocks that this entry has added and removed. Emits [`Effect::DropBlock`] for each log entry that no
    /// topic refers to. This must wait until the end of the entry, because one operation may remove the last reference
    /// and another may add a new one. Returns the indexes of the entries that changed.
    pub(super) fn update_retained_entries(&mut self, has_block: bool, ctx: &mut Context) -> Vec<u64> {
        let mut changes = std::mem::take(&mut ctx.block_changes);
        if has_block {
            changes.entry(ctx.id.index).or_default();
        }

        for (&index, change) in &changes {
            let apply = |entry: &mut RetainedEntry| {
                entry.blocks = entry.blocks.saturating_add_signed(change.blocks);
                entry.messages = entry.messages.saturating_add_signed(change.messages);
                entry.blocks > 0
            };

            let is_needed = if index == ctx.id.index && self.entries.get(index).is_none() {
                let mut entry = RetainedEntry {
                    bytes: u32::try_from(ctx.block.len()).unwrap_or(u32::MAX),
                    ..RetainedEntry::default()
                };
                let is_needed = apply(&mut entry);
                if is_needed {
                    self.entries.insert(index, entry, ctx);
                }
                is_needed
            } else {
                let is_needed = self.entries.update(index, ctx, apply) == Some(true);
                if !is_needed {
                    self.entries.remove(index, ctx);
                }
                is_needed
            };

            if !is_needed {
                ctx.effects.push(Effect::DropBlock { index });
            }
        }

        changes.into_keys().collect()
    }
}
