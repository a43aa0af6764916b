//! The summary with which the row of a page begins. Loading a page reads nothing else.

use super::record::{ORDER_COUNT, Ranks, Record, Totals};
use quorate_types::simulation;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The place of a record in one order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ranked {
    pub(crate) rank: u64,
    pub(crate) key: u64,
}

/// The first record of a page in each order.
pub(super) type Firsts = [Option<Ranked>; ORDER_COUNT];

/// The facts about a page that a map can use without decoding it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) len: u16,
    /// From the key of the first record to the end of the last one.
    pub(super) keys: Range<u64>,
    /// The smallest range that contains the [`Record::span`] of every record.
    pub(super) span: Range<u64>,
    pub(super) totals: Totals,
    pub(super) firsts: Firsts,
}

impl Summary {
    /// Summarizes records that are in the order of their keys.
    pub(super) fn of<'a, R: Record + 'a>(records: impl Iterator<Item = &'a (u64, R)>) -> Self {
        let mut summary = Self::default();

        for (key, record) in records {
            let span = record.span();
            if summary.len == 0 {
                summary.keys.start = *key;
                summary.span = span.clone();
            }

            summary.len = summary.len.saturating_add(1);
            summary.keys.end = key.saturating_add(record.extent());
            summary.span = summary.span.start.min(span.start)..summary.span.end.max(span.end);
            add(&mut summary.totals, record.totals());
            include(&mut summary.firsts, *key, record.ranks());
        }

        if summary.len > 1 && simulation::bug_enabled("the summary of a page omits a message") {
            summary.totals[0] = summary.totals[0].saturating_sub(1);
        }

        summary
    }
}

/// Updates the first records of a page for a record that was added.
pub(super) fn include(firsts: &mut Firsts, key: u64, ranks: Ranks) {
    for (first, rank) in firsts.iter_mut().zip(ranks) {
        if let Some(rank) = rank {
            let ranked = Ranked { rank, key };
            *first = Some(first.map_or(ranked, |first| first.min(ranked)));
        }
    }
}

/// Adds to totals. They wrap, so that subtracting undoes even the implausible values of a forged backup.
pub(super) fn add(totals: &mut Totals, added: Totals) {
    for (total, value) in totals.iter_mut().zip(added) {
        *total = total.wrapping_add(value);
    }
}

/// Undoes [`add`].
pub(super) fn subtract(totals: &mut Totals, removed: Totals) {
    for (total, value) in totals.iter_mut().zip(removed) {
        *total = total.wrapping_sub(value);
    }
}
