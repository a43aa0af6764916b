//! Changing the records of a map: opens, splits and joins its pages.

use super::page::{OpenRecords, Page, partition_point};
use super::summary::{self, Firsts};
use super::{PagedMap, Record};
use crate::context::Context;

/// The most open pages of one map. A queue changes at its head and its tail, and at one place for each priority in use.
const OPEN_PAGES_MAX: usize = 8;

/// A page in [`PagedMap::open`].
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenPage {
    pub(super) bound: u64,
    /// Index of the last log entry that changed the page.
    changed_by: u64,
}

impl<R: Record> PagedMap<R> {
    /// Adds a record. It must not overlap another one.
    pub(crate) fn insert(&mut self, key: u64, record: R, ctx: &mut Context) {
        let bound = self.page_with_room(key, ctx);
        self.len += 1;
        summary::add(&mut self.totals, record.totals());

        self.change_page(bound, ctx, |page| {
            summary::include(&mut page.firsts, key, record.ranks());

            let records = page.records_mut();
            let index = partition_point(records, |(start, _)| *start < key);
            debug_assert!(records.get(index).is_none_or(|(next, _)| key + record.extent() <= *next));
            records.insert(index, (key, record));
        });
    }

    /// Removes the record that starts at `key`. This opens a page even if there is no such record.
    pub(crate) fn remove(&mut self, key: u64, ctx: &mut Context) -> Option<R> {
        let bound = self.bound_of(key)?;
        let (_, record) = self.change_page(bound, ctx, |page| {
            let records = page.records_mut();
            let removed = records.remove(index_of(records, key)?);

            page.exclude(key);
            removed
        })?;

        self.len -= 1;
        summary::subtract(&mut self.totals, record.totals());
        self.remove_or_join_page(bound, ctx);

        Some(record)
    }

    /// Changes the record that starts at `key`, and returns the result of `change`. `None` if there is no such record.
    pub(crate) fn update<T>(
        &mut self,
        key: u64,
        ctx: &mut Context,
        change: impl FnOnce(&mut R) -> T,
    ) -> Option<T> {
        let bound = self.bound_of(key)?;
        let mut totals = self.totals;

        let result = self.change_page(bound, ctx, |page| {
            let records = page.records_mut();
            let index = index_of(records, key)?;
            let (_, record) = &mut records[index];
            let ranks_before = record.ranks();

            summary::subtract(&mut totals, record.totals());
            let result = change(record);
            summary::add(&mut totals, record.totals());

            let ranks = record.ranks();
            if ranks != ranks_before {
                page.exclude(key);
                summary::include(&mut page.firsts, key, ranks);
            }
            Some(result)
        });

        self.totals = totals;
        result
    }

    /// The bound of the page that holds a record which starts at `key`. `None` if the key is below all pages.
    fn bound_of(&self, key: u64) -> Option<u64> {
        self.pages.range(..=key).next_back().filter(|_| self.len > 0).map(|(bound, _)| *bound)
    }

    fn page_len(&self, bound: u64) -> usize {
        self.pages.get(&bound).map_or(0, |page| page.len())
    }

    /// Returns the bound of the page for a new record, after splitting a full page. That page may not exist yet.
    fn page_with_room(&mut self, key: u64, ctx: &mut Context) -> u64 {
        let Some((&bound, page)) = self.pages.range(..=key).next_back() else { return 0 };
        if page.len() < records_max::<R>(ctx) {
            return bound;
        }

        // Appending leaves full pages behind, where splitting would leave them half empty.
        if key >= self.end() {
            return key;
        }

        let upper_half = self.change_page(bound, ctx, |page| {
            let records = page.records_mut();
            let upper_half = records.split_off(records.len() / 2);

            page.recompute_firsts();
            upper_half
        });
        let upper_bound = upper_half.front().map_or(key, |(first, _)| *first);
        self.append_to_page(upper_bound, upper_half, ctx);

        if key < upper_bound { bound } else { upper_bound }
    }

    /// Removes a page that has become empty. Otherwise joins it with a neighbour if they fill at most three quarters of a
    /// page, which leaves room so that the next insert does not split them again.
    fn remove_or_join_page(&mut self, bound: u64, ctx: &mut Context) {
        if self.pages.len() == 1 && bound == 0 {
            return;
        }

        let len = self.page_len(bound);
        if len == 0 {
            self.take_page(bound, ctx);
            return;
        }

        let fits = |page: &Page<R>| 4 * (len + page.len()) <= 3 * records_max::<R>(ctx);
        let previous = self.pages.range(..bound).next_back().filter(|(_, page)| fits(page));
        let next = self.pages.range(bound..).nth(1).filter(|(_, page)| fits(page));

        let (lower, upper) = match (previous, next) {
            (Some((previous, _)), _) => (*previous, bound),
            (None, Some((next, _))) => (bound, *next),
            (None, None) => return,
        };
        let records = self.take_page(upper, ctx);
        self.append_to_page(lower, records, ctx);
    }

    fn append_to_page(&mut self, bound: u64, mut records: OpenRecords<R>, ctx: &mut Context) {
        self.change_page(bound, ctx, |page| {
            page.records_mut().append(&mut records);
            page.recompute_firsts();
        });
    }

    /// Removes a page and returns its records.
    fn take_page(&mut self, bound: u64, ctx: &mut Context) -> OpenRecords<R> {
        let records = self.change_page(bound, ctx, |page| std::mem::take(std::mem::take(page).records_mut()));

        self.pages.remove(&bound);
        self.open.retain(|open| open.bound != bound);
        records
    }

    /// Calls `change` with a page, which is created if it does not exist. Updates the index of first records.
    fn change_page<T>(&mut self, bound: u64, ctx: &mut Context, change: impl FnOnce(&mut Page<R>) -> T) -> T {
        self.mark_open(bound, ctx);

        let page = self.pages.entry(bound).or_default();
        let before = page.firsts;
        let result = change(page);
        let after = page.firsts;

        if before != after {
            self.replace_firsts(before, after);
        }
        result
    }

    pub(super) fn replace_firsts(&mut self, before: Firsts, after: Firsts) {
        for ((index, before), after) in self.firsts.iter_mut().zip(before).zip(after) {
            if before != after {
                if let Some(before) = before {
                    index.remove(&before);
                }
                index.extend(after);
            }
        }
    }

    /// Makes a page the most recently changed one. Packs the least recently changed page if too many are open.
    fn mark_open(&mut self, bound: u64, ctx: &mut Context) {
        if let Some(index) = self.open.iter().rposition(|open| open.bound == bound) {
            self.open.remove(index);
        } else {
            ctx.touch(R::row_key(self.owner, bound));
        }

        if self.open.len() == OPEN_PAGES_MAX {
            let oldest = self.open[0];
            self.pack(oldest.bound);

            // Pages that earlier entries left open differ between replicas, so packing them costs nothing.
            if oldest.changed_by == ctx.id.index {
                ctx.count_scattered_change();
            }
        }

        self.open.push(OpenPage { bound, changed_by: ctx.id.index });
    }
}

fn records_max<R: Record>(ctx: &Context) -> usize {
    (ctx.limits.page_records_max as usize).clamp(2, R::PER_PAGE_MAX)
}

fn index_of<R>(records: &OpenRecords<R>, key: u64) -> Option<usize> {
    let index = partition_point(records, |(start, _)| *start < key);

    records.get(index).filter(|(start, _)| *start == key).map(|_| index)
}
