//! Converts the pages of a map to rows, and loads them from rows.

use super::page::Page;
use super::summary::{self, Firsts, Summary};
use super::{PagedMap, Record};
use crate::op_error::refuse_if;
use crate::rows::{LoadError, RowKey};
use bytes::Bytes;

/// Where rows come from, which decides how much of a page is checked when it is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowSource {
    /// This node wrote the rows, and their checksums were correct. Only the summary of a page is decoded.
    Own,
    /// A backup or another node. Every record is decoded and checked.
    Foreign,
}

impl<R: Record> PagedMap<R> {
    /// The row of the page with this bound; `None` if there is no such page.
    pub(crate) fn row(&self, bound: u64) -> Option<Bytes> {
        self.pages.get(&bound).filter(|page| page.len() > 0).map(|page| page.row())
    }

    /// The keys of all rows, in order.
    pub(crate) fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        self.stored_pages().map(|(bound, _)| R::row_key(self.owner, bound))
    }

    /// All rows, in order. The row of a packed page shares its memory with the map.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        self.stored_pages().map(|(bound, page)| (R::row_key(self.owner, bound), page.row()))
    }

    /// Packs a page. This must happen before its row stops being marked as changed.
    pub(crate) fn pack(&mut self, bound: u64) {
        if self.is_empty() {
            // Frees all memory, which an empty `BTreeMap` would keep.
            *self = Self::new(self.owner);
        } else if let Some(page) = self.pages.get_mut(&bound) {
            page.pack();
            self.open.retain(|open| open.bound != bound);
        }
    }

    /// Loads a page, whose records must end no later than `end_max`. Pages may be loaded in any order. An error changes
    /// nothing.
    pub(crate) fn load(
        &mut self,
        bound: u64,
        row: Bytes,
        end_max: u64,
        source: RowSource,
    ) -> Result<(), LoadError> {
        let key = R::row_key(self.owner, bound);
        let (page, summary) = Page::<R>::from_row(row).map_err(|error| LoadError::value(key, error))?;

        refuse_if!(source == RowSource::Foreign && !page.is_valid(), LoadError::damaged_page(key));
        refuse_if!(
            summary.keys.end > end_max || !self.has_room_for(bound, &page),
            LoadError::contradiction(key)
        );

        self.len += usize::from(summary.len);
        summary::add(&mut self.totals, summary.totals);
        self.replace_firsts(Firsts::default(), summary.firsts);
        self.pages.insert(bound, Box::new(page));

        Ok(())
    }

    /// Whether all records are in the pages that their keys select, and the totals and indexes match the records.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut loaded = Self::new(self.owner);
        let can_load = self.stored_pages().all(|(bound, page)| {
            page.is_valid() && loaded.load(bound, page.row(), u64::MAX, RowSource::Own).is_ok()
        });

        can_load && (loaded.len, loaded.totals, &loaded.firsts) == (self.len, self.totals, &self.firsts)
    }

    /// Whether a new page fits between its neighbours.
    fn has_room_for(&self, bound: u64, page: &Page<R>) -> bool {
        let previous = self.pages.range(..=bound).next_back();
        let next = self.pages.range(bound..).next();

        page.len() > 0
            && page.keys().is_some_and(|keys| keys.start >= bound)
            && previous.is_none_or(|(_, previous)| precedes(previous, bound, page))
            && next.is_none_or(|(next_bound, next)| *next_bound > bound && precedes(page, *next_bound, next))
    }
}

/// Whether the records of `lower` start below the bound of `upper`, and end before its records.
fn precedes<R: Record>(lower: &Page<R>, upper_bound: u64, upper: &Page<R>) -> bool {
    let Some((lower_keys, upper_keys)) = lower.keys().zip(upper.keys()) else { return false };

    // Only the last record can reach beyond the bound, which is rare.
    lower_keys.end <= upper_keys.start && lower.records_from(upper_bound).all(|(key, _)| key < upper_bound)
}

/// The keys of the records in the row of a page. Empty if the row is malformed.
pub(crate) fn keys_in_row<R: Record>(row: &Bytes) -> Vec<u64> {
    let keys = |(page, _): (Page<R>, Summary)| page.records_from(0).map(|(key, _)| key).collect();

    Page::from_row(row.clone()).map(keys).unwrap_or_default()
}
