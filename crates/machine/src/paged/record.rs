//! The interface between a [`PagedMap`](super::PagedMap) and its records.

use crate::rows::RowKey;
use std::ops::Range;

/// The most numbers that describe a record, including its key.
pub(crate) const FIELD_COUNT: usize = 14;
/// The most sums that a map keeps.
pub(crate) const TOTAL_COUNT: usize = 3;
/// The most orders, besides that of the keys, in which a map can find its first record.
pub(crate) const ORDER_COUNT: usize = 3;

/// The index of the key in [`Fields`]. The page fills it in.
pub(super) const KEY: usize = 0;
/// The index of [`Record::extent`] in [`Fields`].
pub(super) const EXTENT: usize = 1;

/// A record as numbers. The first two are [`KEY`] and [`EXTENT`].
///
/// A packed record takes one byte less if only fields 0 to 6 differ from their prediction.
pub(crate) type Fields = [u64; FIELD_COUNT];

/// The values of a record that its map adds up.
pub(crate) type Totals = [u64; TOTAL_COUNT];

/// The rank of a record in each order, lowest first. `None` if the record takes no part in that order.
pub(crate) type Ranks = [Option<u64>; ORDER_COUNT];

/// A value of a [`PagedMap`](super::PagedMap).
pub(crate) trait Record: Clone + PartialEq {
    /// The most records in a page. [`quorate_types::Limits::page_records_max`] can be lower.
    const PER_PAGE_MAX: usize = 256;

    /// The key of the row that stores a page. `owner` is the ID of the topic or queue.
    fn row_key(owner: u64, bound: u64) -> RowKey;

    /// Number of consecutive keys that the record covers, at least 1. The records of a map do not overlap.
    fn extent(&self) -> u64;

    fn totals(&self) -> Totals;

    fn ranks(&self) -> Ranks;

    /// The values of a second kind that the record covers, such as the offsets of a run. A search by such a value skips
    /// the pages that cannot contain it.
    fn span(&self) -> Range<u64>;

    /// Converts the record to numbers. Data that is not a number goes into `table`.
    fn to_fields(&self, table: &mut Table) -> Fields;

    /// Undoes [`Self::to_fields`]. `None` if the fields describe no valid record.
    fn from_fields(fields: &Fields, table: &[&[u8]]) -> Option<Self>;

    /// Changes the fields of a record into a prediction of the next record. The page advances the key.
    fn predict_next(fields: &mut Fields);
}

/// The distinct byte strings that the records of one page refer to.
#[derive(Default)]
pub(crate) struct Table {
    pub(super) values: Vec<Vec<u8>>,
}

impl Table {
    /// Adds a value unless the table has it already, and returns its index.
    pub(crate) fn index_of(&mut self, value: Vec<u8>) -> u64 {
        let index = self.values.iter().rposition(|known| *known == value).unwrap_or_else(|| {
            self.values.push(value);
            self.values.len() - 1
        });

        index as u64
    }
}
