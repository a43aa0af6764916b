//! The stored size of each message of a [`Block`]. With these, a limit counts exactly, and a node reads a message alone.
//!
//! Messages of equal size need no list. Otherwise a size takes one to three bytes in a packed page.

use super::{Block, Topic};
use crate::block::{all_bodies, stored_size};
use crate::paged::{put_varint, take_varint};

/// The most messages of different sizes that a topic stores in one block. It keeps the row of a page within 64 KiB.
pub(crate) const MIXED_MESSAGES_MAX: u32 = 64;

impl Block {
    /// Reads the sizes from the entry block. If a recovery has declared that lost, the messages share the bytes evenly.
    pub(crate) fn read_sizes(&mut self, payloads: &[u8]) {
        let fragment = payloads.get(self.byte_range()).unwrap_or_default();
        let sizes = all_bodies(fragment).map(stored_size);
        let equal_size = self.bytes / self.count.max(1);
        if self.count == 1 || sizes.clone().all(|size| size == equal_size) {
            return;
        }

        self.set_sizes(sizes);
        if !self.has_plausible_sizes() {
            self.ends.clear();
        }
    }

    /// The stored size of the `count` messages that follow the first `skipped`.
    pub(crate) fn bytes_of(&self, skipped: u64, count: u64) -> u64 {
        (self.bytes_up_to(skipped.saturating_add(count)) - self.bytes_up_to(skipped)).into()
    }

    /// The stored size of the first `count` messages.
    pub(crate) fn bytes_up_to(&self, count: u64) -> u32 {
        if count >= self.count.into() {
            return self.bytes;
        }

        let listed = count.checked_sub(1).and_then(|last| self.ends.get(usize::try_from(last).ok()?));
        listed.copied().unwrap_or_else(|| {
            u32::try_from(u64::from(self.bytes) * count / u64::from(self.count)).unwrap_or(self.bytes)
        })
    }

    /// The stored sizes of the smallest and of the largest message.
    pub(crate) fn size_bounds(&self) -> [u64; 2] {
        let sizes = self.sizes().take(self.ends.len().max(1));

        [sizes.clone().min(), sizes.max()].map(|size| size.unwrap_or(0).into())
    }

    /// Splits the `count` messages that follow the first `skipped` where their size changes. Returns each count with its size.
    pub(crate) fn equal_sizes(&self, skipped: u64, count: u64) -> Vec<(u64, u64)> {
        if self.ends.is_empty() {
            return vec![(count, self.bytes_of(0, 1))];
        }
        (skipped..skipped + count).map(|before| (1, self.bytes_of(before, 1))).collect()
    }

    /// The most messages of this block that a topic may store together.
    pub(crate) fn stored_count_max(&self) -> u32 {
        if self.ends.is_empty() { u32::MAX } else { MIXED_MESSAGES_MAX }
    }

    /// Whether a topic may store both blocks as one.
    pub(super) fn has_room_for(&self, next: &Self) -> bool {
        self.count
            .checked_add(next.count)
            .is_some_and(|count| count <= MIXED_MESSAGES_MAX || self.has_size_of(next))
    }

    /// Appends the messages of a block that continues this one.
    pub(super) fn extend(&mut self, next: &Self) {
        if !self.has_size_of(next) {
            if self.ends.is_empty() {
                self.ends = (1..=self.count.into()).map(|count| self.bytes_up_to(count)).collect();
            }
            self.ends.extend(
                (1..=next.count.into()).map(|count| self.bytes.saturating_add(next.bytes_up_to(count))),
            );
        }

        self.count += next.count;
        self.bytes = self.bytes.saturating_add(next.bytes);
        self.unsettled += next.unsettled;
    }

    /// The value of `ends` for the `count` messages that follow the first `skipped`.
    pub(super) fn ends_of_part(&self, skipped: u32, count: u32) -> Vec<u32> {
        let before = self.bytes_up_to(skipped.into());
        let ends = self.ends.iter().skip(skipped as usize).take(count as usize).map(|end| end - before);

        let first_size = self.bytes_of(skipped.into(), 1);
        let are_equal = (1..).zip(ends.clone()).all(|(count, end)| u64::from(end) == count * first_size);
        if are_equal { Vec::new() } else { ends.collect() }
    }

    pub(super) fn has_plausible_sizes(&self) -> bool {
        self.ends.last().is_none_or(|last| {
            *last == self.bytes && self.ends.len() == self.count as usize && self.ends.is_sorted()
        })
    }

    pub(super) fn pack_sizes(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(2 * self.ends.len());
        let mut start = 0;

        for &end in &self.ends {
            put_varint(&mut packed, end.saturating_sub(start).into());
            start = end;
        }
        packed
    }

    pub(super) fn unpack_sizes(&mut self, mut packed: &[u8]) {
        self.ends.reserve_exact(packed.len().min(self.count as usize));
        self.set_sizes(std::iter::from_fn(|| take_varint(&mut packed)?.try_into().ok()));
    }

    fn set_sizes(&mut self, sizes: impl Iterator<Item = u32>) {
        let mut end = 0_u32;

        for size in sizes {
            end = end.saturating_add(size);
            self.ends.push(end);
        }
    }

    fn sizes(&self) -> impl Iterator<Item = u32> + Clone {
        (0..self.count.into()).map(|before| self.bytes_up_to(before + 1) - self.bytes_up_to(before))
    }

    /// Whether all messages of both blocks have one size.
    fn has_size_of(&self, other: &Self) -> bool {
        self.ends.is_empty()
            && other.ends.is_empty()
            && u64::from(self.bytes) * u64::from(other.count)
                == u64::from(other.bytes) * u64::from(self.count)
    }
}

impl Topic {
    /// The stored size of the `count` messages from `offset` on, which must all be stored. Takes at most two lookups.
    pub(crate) fn bytes_in_range(&self, offset: u64, count: u64) -> u64 {
        let Some((first, block)) = self.block_at(offset) else { return 0 };
        let end = offset.saturating_add(count);
        if end - first <= block.count.into() {
            return block.bytes_of(offset - first, count);
        }

        let Some((last_first, last_block)) = self.block_at(end - 1) else { return 0 };
        let before = block.bytes_before.saturating_add(block.bytes_up_to(offset - first).into());
        let after = last_block.bytes_before.saturating_add(last_block.bytes_up_to(end - last_first).into());
        after.saturating_sub(before)
    }

    /// How many of the `count` messages from `offset` on fit into `bytes`.
    pub(crate) fn count_within(&self, offset: u64, count: u64, bytes: u64) -> u64 {
        let mut fitting = 0;
        let mut at_most = count;

        while fitting < at_most {
            let middle = fitting + (at_most - fitting).div_ceil(2);
            if self.bytes_in_range(offset, middle) <= bytes {
                fitting = middle;
            } else {
                at_most = middle - 1;
            }
        }
        fitting
    }
}
