//! [`PagedMap`]: an ordered map that takes a few bytes for each record, so that a backlog of millions fits in memory.
//!
//! The records are in *pages* of up to 256, and each page is one row. A page is normally *packed*: it is kept as the bytes
//! of its row, which a read decodes as it goes. A change *opens* the page, and the next checkpoint packs it again.
//!
//! Which records share a page is replicated state. Whether a page is open is not, because replicas write their
//! checkpoints at different times. It must therefore affect no result and no budget.

mod changes;
mod packing;
mod page;
mod record;
mod storage;
mod summary;
#[cfg(test)]
mod tests;

pub(crate) use packing::{put_varint, take_varint};
pub(crate) use record::{Fields, Ranks, Record, Table, Totals};
pub(crate) use storage::{RowSource, keys_in_row};
pub(crate) use summary::Ranked;

use changes::OpenPage;
use page::Page;
use record::ORDER_COUNT;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A record with its key. It is borrowed from an open page, or decoded from a packed one.
pub(crate) type Keyed<'a, R> = (u64, Cow<'a, R>);

/// An ordered map of records, each of which covers a range of keys.
///
/// A read in a packed page takes up to 5 µs. To visit many records, use an iterator instead of a lookup for each.
#[derive(Clone, Debug)]
pub(crate) struct PagedMap<R> {
    /// The pages by their *bound*: the lowest key that they may hold. A page is empty only if it is the only one, is
    /// open and has the bound 0. That spares an idle queue an allocation for each message.
    pages: BTreeMap<u64, Box<Page<R>>>,
    /// The open pages, least recently changed first. The row of each is marked as changed.
    open: Vec<OpenPage>,
    len: usize,
    totals: Totals,
    /// For each order, the first record of each page.
    firsts: [BTreeSet<Ranked>; ORDER_COUNT],
    /// See [`Record::row_key`].
    owner: u64,
}

impl<R> Default for PagedMap<R> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<R> PagedMap<R> {
    /// Creates an empty map. `owner` is the ID of its topic or queue.
    pub(crate) fn new(owner: u64) -> Self {
        Self {
            pages: BTreeMap::new(),
            open: Vec::new(),
            len: 0,
            totals: Totals::default(),
            firsts: Default::default(),
            owner,
        }
    }

    /// Number of records.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// One of the sums of [`Record::totals`].
    pub(crate) fn total(&self, index: usize) -> u64 {
        self.totals[index]
    }

    /// The record with the lowest rank in an order of [`Record::ranks`]. The lowest key wins among equal ranks.
    pub(crate) fn first_by(&self, order: usize) -> Option<Ranked> {
        self.firsts[order].first().copied()
    }
}

impl<R: Record> PagedMap<R> {
    pub(crate) fn first_key(&self) -> Option<u64> {
        Some(self.pages.first_key_value()?.1.keys()?.start)
    }

    /// Estimates the memory of the map from its open pages, and a sample of the packed ones.
    pub(crate) fn memory_bytes(&self) -> u64 {
        const SAMPLE_PAGES: usize = 8;

        let open: usize = self
            .open
            .iter()
            .filter_map(|open| self.pages.get(&open.bound))
            .map(|page| page.memory_bytes())
            .sum();
        let packed =
            self.pages.iter().filter(|(bound, _)| self.open.iter().all(|open| open.bound != **bound));
        let packed_count = self.pages.len().saturating_sub(self.open.len());

        let sample = packed.clone().take(SAMPLE_PAGES).chain(packed.rev().take(SAMPLE_PAGES));
        let sample_bytes: usize = sample.map(|(_, page)| page.memory_bytes()).sum();
        (open + sample_bytes * packed_count / (2 * packed_count.clamp(1, SAMPLE_PAGES))) as u64
    }

    /// The end of the last record; 0 if the map is empty.
    pub(crate) fn end(&self) -> u64 {
        self.pages.last_key_value().and_then(|(_, page)| page.keys()).map_or(0, |keys| keys.end)
    }

    /// The record that starts at `key`.
    pub(crate) fn get(&self, key: u64) -> Option<Cow<'_, R>> {
        self.containing(key).filter(|(start, _)| *start == key).map(|(_, record)| record)
    }

    /// The record that covers `key`.
    pub(crate) fn containing(&self, key: u64) -> Option<Keyed<'_, R>> {
        let (_, page) = self.last_page_starting_by(key)?;

        page.records_from(key).next().filter(|(start, _)| *start <= key)
    }

    /// The last record that starts before `key`.
    pub(crate) fn last_before(&self, key: u64) -> Option<Keyed<'_, R>> {
        let (_, page) = self.last_page_starting_by(key.checked_sub(1)?)?;

        page.records_from(0).take_while(|(start, _)| *start < key).last()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Keyed<'_, R>> {
        self.ending_after(0)
    }

    /// All records, the last one first.
    pub(crate) fn iter_backwards(&self) -> impl Iterator<Item = Keyed<'_, R>> {
        self.pages.values().rev().flat_map(|page| page.records_from(0).collect::<Vec<_>>().into_iter().rev())
    }

    /// The record that covers `key`, if there is one, and all later records.
    pub(crate) fn ending_after(&self, key: u64) -> impl Iterator<Item = Keyed<'_, R>> {
        let bound = self.last_page_starting_by(key).map_or(0, |(bound, _)| bound);

        self.pages.range(bound..).flat_map(move |(_, page)| page.records_from(key))
    }

    /// The records that start at or after `key`.
    pub(crate) fn starting_from(&self, key: u64) -> impl Iterator<Item = Keyed<'_, R>> {
        self.ending_after(key).skip_while(move |(start, _)| *start < key)
    }

    /// The records from key `from` on that have a rank in this order, by key. Skips the pages that have none.
    pub(crate) fn ranked_in(&self, order: usize, from: u64) -> impl Iterator<Item = Keyed<'_, R>> {
        let pages = self.pages.values().filter(move |page| page.firsts[order].is_some());

        pages
            .flat_map(move |page| page.records_from(from))
            .filter(move |(_, record)| record.ranks()[order].is_some())
    }

    /// The records of all pages that may have one whose [`Record::span`] overlaps `values`. The caller must check each.
    pub(crate) fn candidates(&self, values: Range<u64>) -> impl Iterator<Item = Keyed<'_, R>> {
        let may_overlap = move |span: Range<u64>| span.start < values.end && values.start < span.end;

        self.pages.values().filter(move |page| may_overlap(page.span())).flat_map(|page| page.records_from(0))
    }

    /// The last page whose first record starts at or before `key`, with its bound.
    fn last_page_starting_by(&self, key: u64) -> Option<(u64, &Page<R>)> {
        let mut pages = self.pages.range(..=key).rev().map(|(bound, page)| (*bound, &**page));

        pages.find(|(_, page)| page.keys().is_some_and(|keys| keys.start <= key))
    }

    /// The pages that have a row, with their bounds.
    fn stored_pages(&self) -> impl Iterator<Item = (u64, &Page<R>)> {
        self.pages.iter().filter(|(_, page)| page.len() > 0).map(|(bound, page)| (*bound, &**page))
    }
}

impl<R: Record> PartialEq for PagedMap<R> {
    fn eq(&self, other: &Self) -> bool {
        let bounds = self.stored_pages().map(|(bound, _)| bound);

        bounds.eq(other.stored_pages().map(|(bound, _)| bound)) && self.iter().eq(other.iter())
    }
}

impl<R: Record> Eq for PagedMap<R> {}
