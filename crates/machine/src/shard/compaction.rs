//! Compaction: replacing a block by copies of its needed messages, so that its log entry can be deleted.
//!
//! A message is needed while it is unsettled, a dead letter, or the newest of its key. It keeps its whole entry on disk. If less than
//! half of an entry is needed, the leader reads those messages and proposes copies. Offsets, timestamps and origins stay the same.
//!
//! This module tracks the entries that only keys need. [`super::SparseSearch`] finds those with unsettled messages.

use super::topic::{Block, Topic};
use super::view::BlockSlice;
use super::{Context, Shard, Stretch, union};
use crate::op::{KeptRun, RunRef};
use quorate_types::{Millis, TopicId, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// What is known of entries with blocks at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Compaction {
    /// By entry.
    resting: BTreeMap<u64, Resting>,
    /// Entries that are worth writing anew.
    loose: BTreeSet<u64>,
    /// Bytes of these that nobody needs.
    waste: u64,
}

/// Blocks at rest of one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Resting {
    /// With the bytes of each that are needed.
    blocks: BTreeMap<(TopicId, u64), u64>,
    needed: u64,
    /// Of the entry's whole block.
    bytes: u64,
}

/// A block of an entry that is worth writing anew, and what is needed of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LooseBlock {
    /// Its topic.
    pub topic: TopicId,
    /// Its first offset.
    pub first: u64,
    /// The entry in which it lies.
    pub index: u64,
    /// The runs of subscriptions that contain its messages, in ascending order.
    pub unsettled: Vec<RunRef>,
    /// Its needed messages, in order.
    pub slices: Vec<BlockSlice>,
    /// Bytes of these, about.
    pub bytes: u64,
}

impl Compaction {
    fn waste_of(&self, index: u64) -> u64 {
        self.resting.get(&index).map_or(0, |resting| resting.bytes.saturating_sub(resting.needed))
    }

    /// A block has come to rest, with so many bytes that are needed and so many in its entry; or it rests no more.
    fn note(&mut self, index: u64, block: (TopicId, u64), at_rest: Option<(u64, u64)>) {
        if self.loose.remove(&index) {
            self.waste -= self.waste_of(index);
        }
        let resting = self.resting.entry(index).or_default();
        resting.needed -= resting.blocks.remove(&block).unwrap_or(0);
        if let Some((needed, bytes)) = at_rest {
            resting.blocks.insert(block, needed);
            (resting.needed, resting.bytes) = (resting.needed + needed, bytes);
        }
        if resting.blocks.is_empty() {
            self.resting.remove(&index);
        }
    }

    /// Whether an entry is worth writing anew: `blocks` of all topics lie in it.
    fn judge(&mut self, index: u64, blocks: u32) {
        let Some(resting) = self.resting.get(&index) else { return };
        let only = resting.blocks.len() as u64 == u64::from(blocks);
        let loose = only && resting.needed.saturating_mul(2) < resting.bytes;
        let waste = self.waste_of(index);
        if loose && self.loose.insert(index) {
            self.waste += waste;
        } else if !loose && self.loose.remove(&index) {
            self.waste -= waste;
        }
    }
}

impl Topic {
    /// Whether all messages of a block must be kept: for retention, or for a subscription that is catching up.
    pub(super) fn is_held_back(&self, first: u64, block: &Block, now: Millis) -> bool {
        self.retains(&self.config, block, now) || block.is_held(first, self.held_from())
    }

    /// Replaces a block by copies of some of its messages, which follow each other from byte `at` of this entry's block on.
    /// `unsettled` are the block's messages in each run of a subscription.
    ///
    /// Returns the number of new blocks: 0 if the block has moved since the leader read it, or if a needed message would be lost.
    pub(crate) fn replace(
        &mut self,
        (first, index): (u64, u64),
        (runs, unsettled): (&[KeptRun], &[Stretch]),
        at: u32,
        ctx: &mut Context<'_>,
    ) -> u32 {
        let found = self.blocks.get(&first).filter(|block| block.index == index && !self.is_doomed());
        let Some(block) = found.filter(|block| !self.is_held_back(first, block, ctx.now)) else { return 0 };
        let parts = self.parts((first, block), (runs, unsettled), at, ctx);
        let Some(parts) = parts.filter(|parts| !parts.is_empty()) else { return 0 };
        let mut stale = self.stale.since(first);
        if block.live > 0 {
            probe::sometimes("unsettled messages compacted");
            // An unsettled message may be superseded within its block. After the split, tombstones must wait for its part.
            stale = stale.into_iter().chain((!self.newest.is_empty()).then_some(first)).min();
        }
        self.remove(first, ctx);
        ctx.topics.insert(self.id);
        let placed = u32::try_from(parts.len()).unwrap_or(u32::MAX);
        for (offset, part) in parts {
            self.note_stale(offset, stale.filter(|_| part.needed < part.count), ctx);
            self.place(offset, part, ctx);
        }
        placed
    }

    /// A block for each run that has needed messages, by first offset. `None` if the runs do not cover all needed messages.
    fn parts(
        &self,
        (first, block): (u64, &Block),
        (runs, unsettled): (&[KeptRun], &[Stretch]),
        mut at: u32,
        ctx: &Context<'_>,
    ) -> Option<BTreeMap<u64, Block>> {
        if !lie_within(runs, (first, block.count)) {
            return None;
        }
        let mut parts = BTreeMap::new();
        for &KeptRun { offset, count, fragment_bytes: bytes } in runs {
            let end = offset + u64::from(count);
            // A merged block has several timestamps, but each part has only one.
            let piece = self.pieces(offset, end).next().filter(|piece| piece.count == u64::from(count))?;
            let skipped = u32::try_from(offset - first).ok()?;
            let part = Block {
                begin: block.begin,
                stamp: piece.stamp,
                timed: block.timed,
                weighed: block.weighed,
                origin: block.origin.as_deref().map(|origin| Box::new(origin.after(skipped).moved())),
                needed: u32::try_from(self.newest.range(offset, end).count()).ok()?,
                ..Block::new(at, count, bytes, ctx)
            };
            parts.insert(offset, part);
            at = at.saturating_add(bytes);
        }
        for &(begin, count) in unsettled {
            let from = *parts.range(..=begin).next_back()?.0;
            for (&offset, part) in parts.range_mut(from..begin + count) {
                part.live +=
                    (begin + count).min(offset + u64::from(part.count)).saturating_sub(begin.max(offset));
            }
        }
        parts.retain(|_, part| part.live > 0 || part.needed > 0);
        let live: u64 = parts.values().map(|part| part.live).sum();
        let needed: u32 = parts.values().map(|part| part.needed).sum();
        ((live, needed) == (block.live, block.needed)).then_some(parts)
    }

    fn place(&mut self, first: u64, block: Block, ctx: &mut Context<'_>) {
        self.bytes += u64::from(block.bytes);
        self.messages += u64::from(block.count);
        self.needed_bytes += block.needed_bytes();
        ctx.touch(crate::rows::RowKey::Block(self.id, first));
        ctx.rested.insert((self.id, first, block.index));
        self.blocks.insert(first, block);
    }
}

/// Whether the runs are in order, do not overlap, lie in the block, and have fragments that can hold them.
fn lie_within(runs: &[KeptRun], (first, count): (u64, u32)) -> bool {
    let (mut at, end) = (first, first + u64::from(count));
    runs.iter().all(|run| {
        let begins = run.offset >= at;
        let Some(run_end) = run.offset.checked_add(u64::from(run.count)) else { return false };
        at = run_end;
        let room = crate::block::fragment_bytes(run.count as usize, 0) <= run.fragment_bytes as usize;
        begins && run.count > 0 && run_end <= end && room
    })
}

impl Shard {
    /// Bytes of entries that compaction would free; of what retention still holds, too.
    #[must_use]
    pub fn compactable_bytes(&self) -> u64 {
        self.compaction.waste
    }

    /// Blocks that are worth writing anew at log time `now`, of at most `max` entries; all blocks of an entry, or none. Looks at
    /// the entries after that one first, so that all of them get their turn. Answers also the last entry that was looked at.
    #[must_use]
    pub fn loose_blocks(
        &self,
        after: Option<u64>,
        max: usize,
        now: Millis,
    ) -> (Vec<LooseBlock>, Option<u64>) {
        let loose = &self.compaction.loose;
        let later = loose.range((after.map_or(Unbounded, Excluded), Unbounded));
        let before = after.into_iter().flat_map(|after| loose.range(..=after));
        let (mut found, mut last) = (Vec::new(), None);
        for index in later.chain(before).take(max) {
            last = Some(*index);
            let resting = self.compaction.resting.get(index).into_iter().flat_map(|r| r.blocks.keys());
            let blocks: Option<Vec<LooseBlock>> =
                resting.map(|(topic, first)| self.loose_block((*topic, *first), Vec::new(), now)).collect();
            found.extend(blocks.unwrap_or_default());
        }
        (found, last)
    }

    /// Blocks for which tombstones wait whose time is over at `now`: worth writing anew whatever that frees. At most `max` of them.
    #[must_use]
    pub fn stale_blocks(&self, max: usize, now: Millis) -> Vec<LooseBlock> {
        let topics = self.compacted.iter().filter_map(|id| self.topics.get(id));
        let stale = topics.flat_map(|topic| topic.stale_for_long(now).map(move |first| (topic.id, first)));
        stale
            .filter_map(|(topic, first)| self.loose_block((topic, first), Vec::new(), now))
            .take(max)
            .collect()
    }

    /// The needed messages of a block. `None` if it cannot be compacted now, or if `unsettled` lacks a run with its messages.
    pub(super) fn loose_block(
        &self,
        (topic, first): (TopicId, u64),
        unsettled: Vec<RunRef>,
        now: Millis,
    ) -> Option<LooseBlock> {
        let state = self.topics.get(&topic)?;
        let block = state.blocks.get(&first).filter(|block| !state.is_held_back(first, block, now))?;
        let mut needed = self.unsettled_in((topic, first), &unsettled)?;
        // The size of the copies is not known yet. Requiring room for twice their share avoids most proposals that would fail.
        self.backlogs_after_copy((topic, first), &unsettled, |(begin, count)| {
            2 * block.share(begin - first, count)
        })?;
        needed
            .extend(state.newest.range(first, first + u64::from(block.count)).map(|(offset, _)| (offset, 1)));
        let needed = Some(union(needed)).filter(|needed| !needed.is_empty())?;
        let slices = needed.iter().flat_map(|(offset, count)| self.locate(topic, *offset, *count)).collect();
        let bytes = block.share(0, needed.iter().map(|(_, count)| count).sum());
        Some(LooseBlock { topic, first, index: block.index, unsettled, slices, bytes })
    }

    /// Takes note of blocks that came to rest or rest no more, and of the entries that lost or got some block.
    pub(super) fn note_rest(&mut self, mut entries: BTreeSet<u64>, ctx: &mut Context<'_>) {
        for (topic, first, index) in std::mem::take(&mut ctx.rested) {
            let block = self.topics.get(&topic).and_then(|topic| topic.blocks.get(&first));
            let at_rest = block.filter(|block| block.index == index && block.is_at_rest());
            let at_rest = at_rest.map(|block| (block.needed_bytes(), u64::from(block.entry_bytes)));
            self.compaction.note(index, (topic, first), at_rest);
            entries.insert(index);
        }
        if self.compaction.resting.is_empty() {
            return;
        }
        for index in entries {
            self.compaction.judge(index, self.entries.get(&index).copied().unwrap_or(0));
        }
    }

    /// What [`Self::note_rest`] would have come to from the beginning.
    pub(super) fn compaction_anew(&self) -> Compaction {
        let mut fresh = Compaction::default();
        for topic in self.topics.values().filter(|topic| !topic.newest.is_empty()) {
            for (first, block) in topic.blocks.iter().filter(|(_, block)| block.is_at_rest()) {
                let at_rest = (block.needed_bytes(), u64::from(block.entry_bytes));
                fresh.note(block.index, (topic.id, *first), Some(at_rest));
            }
        }
        let entries: Vec<u64> = fresh.resting.keys().copied().collect();
        entries.iter().for_each(|index| fresh.judge(*index, self.entries.get(index).copied().unwrap_or(0)));
        fresh
    }
}
