//! One page of a map, in either of its two forms.

use super::packing::{self, PackedRow, RowHead, Unpacker};
use super::record::{ORDER_COUNT, Record};
use super::summary::{Firsts, Ranked, Summary};
use crate::codec::DecodeError;
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::{VecDeque, vec_deque};
use std::ops::Range;

/// The row store's cache cannot keep its limit with rows above this size, and holds several versions of each. Only dead letters
/// with long and different histories make such rows.
const LARGE_ROW_BYTES: usize = 8 << 10;
const LARGE_ROW_COPIES: usize = 16;

/// Records with their keys, in order.
pub(super) type OpenRecords<R> = VecDeque<(u64, R)>;

/// Consecutive records of a map, which are stored as one row.
#[derive(Clone, Debug)]
pub(super) struct Page<R> {
    pub(super) firsts: Firsts,
    form: Form<R>,
}

#[derive(Clone, Debug)]
enum Form<R> {
    /// The page has not changed since its row was encoded.
    Packed(Packed),
    Open(OpenRecords<R>),
}

/// A row, and the parts of its [`Summary`] that searches need.
#[derive(Clone, Debug)]
struct Packed {
    row: Bytes,
    summary_end: usize,
    len: u16,
    keys: Range<u64>,
    span: Range<u64>,
}

impl Packed {
    fn new(row: Bytes, summary: &Summary, summary_end: usize) -> Self {
        Self { row, summary_end, len: summary.len, keys: summary.keys.clone(), span: summary.span.clone() }
    }

    fn of<R: Record>(records: &OpenRecords<R>) -> Self {
        let summary = Summary::of(records.iter());
        let PackedRow { bytes, summary_end } = packing::pack(&summary, records.iter());

        Self::new(bytes, &summary, summary_end)
    }

    fn unpack<R: Record>(&self, from: u64) -> Unpacker<'_, R> {
        let body = if from < self.keys.end { &self.row[self.summary_end..] } else { &[] };

        Unpacker::new(body, from)
    }
}

impl<R> Default for Page<R> {
    fn default() -> Self {
        Self { firsts: Firsts::default(), form: Form::Open(VecDeque::new()) }
    }
}

impl<R: Record> Page<R> {
    /// Creates a page that shares the memory of its row. Decodes only the summary.
    pub(super) fn from_row(row: Bytes) -> Result<(Self, Summary), DecodeError> {
        let RowHead { summary, summary_end } = packing::read_summary(&row)?;
        let form = Form::Packed(Packed::new(row, &summary, summary_end));

        Ok((Self { firsts: summary.firsts, form }, summary))
    }

    /// Whether the records are valid, ordered and separate, and packing them gives the same row and summary.
    pub(super) fn is_valid(&self) -> bool {
        let records: OpenRecords<R> = self
            .records_from(0)
            .take(R::PER_PAGE_MAX + 1)
            .map(|(key, record)| (key, record.into_owned()))
            .collect();

        let mut previous_end = 0;
        for (key, record) in &records {
            let end = key.checked_add(record.extent()).filter(|end| end > key && *key >= previous_end);
            let Some(end) = end else { return false };
            previous_end = end;
        }

        records.len() <= R::PER_PAGE_MAX
            && Summary::of(records.iter()).firsts == self.firsts
            && Packed::of(&records).row == self.row()
    }

    pub(super) fn len(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.len.into(),
            Form::Open(records) => records.len(),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.form {
                Form::Packed(packed) => {
                    packed.row.len() + LARGE_ROW_COPIES * packed.row.len().saturating_sub(LARGE_ROW_BYTES)
                }
                Form::Open(records) => records.capacity() * size_of::<(u64, R)>(),
            }
    }

    /// From the key of the first record to the end of the last one. `None` if the page is empty.
    pub(super) fn keys(&self) -> Option<Range<u64>> {
        match &self.form {
            Form::Packed(packed) => Some(packed.keys.clone()),
            Form::Open(records) => {
                let (last_key, last) = records.back()?;
                Some(records.front()?.0..last_key.saturating_add(last.extent()))
            }
        }
    }

    /// See [`Summary::span`].
    pub(super) fn span(&self) -> Range<u64> {
        match &self.form {
            Form::Packed(packed) => packed.span.clone(),
            Form::Open(records) => {
                let spans = records.iter().map(|(_, record)| record.span());
                spans.reduce(|all, span| all.start.min(span.start)..all.end.max(span.end)).unwrap_or_default()
            }
        }
    }

    /// The records that end after `key`.
    pub(super) fn records_from(&self, key: u64) -> Records<'_, R> {
        match &self.form {
            Form::Packed(packed) => Records::Packed(packed.unpack(key)),
            Form::Open(records) => {
                let ends_before = |(start, record): &(u64, R)| start.saturating_add(record.extent()) <= key;
                Records::Open(records.range(partition_point(records, ends_before)..))
            }
        }
    }

    /// The row of the page. It shares the memory of a packed page.
    pub(super) fn row(&self) -> Bytes {
        match &self.form {
            Form::Packed(packed) => packed.row.clone(),
            Form::Open(records) => Packed::of(records).row,
        }
    }

    pub(super) fn pack(&mut self) {
        if let Form::Open(records) = &self.form {
            self.form = Form::Packed(Packed::of(records));
        }
    }

    /// Opens the page if necessary, and returns its records. The caller must keep `firsts` up to date.
    pub(super) fn records_mut(&mut self) -> &mut OpenRecords<R> {
        if let Form::Packed(packed) = &self.form {
            let mut records = VecDeque::with_capacity(usize::from(packed.len) + 1);
            records.extend(packed.unpack(0));
            self.form = Form::Open(records);
        }

        match &mut self.form {
            Form::Open(records) => records,
            Form::Packed(_) => unreachable!("the page was just opened"),
        }
    }

    /// Updates `firsts` for a record that was removed, or whose ranks have changed.
    pub(super) fn exclude(&mut self, key: u64) {
        for order in 0..ORDER_COUNT {
            if let Some(removed) = self.firsts[order].filter(|first| first.key == key) {
                self.firsts[order] = first_in_order(self.records_mut(), order, removed.rank);
            }
        }
    }

    /// Computes `firsts` after many records have changed.
    pub(super) fn recompute_firsts(&mut self) {
        let records = self.records_mut();
        self.firsts = std::array::from_fn(|order| first_in_order(records, order, 0));
    }
}

/// The first record in an order. The search ends at a record whose rank is not above `rank_min`.
fn first_in_order<R: Record>(records: &OpenRecords<R>, order: usize, rank_min: u64) -> Option<Ranked> {
    let mut first: Option<Ranked> = None;

    for (key, record) in records {
        let Some(rank) = record.ranks()[order] else { continue };
        if first.is_none_or(|first| rank < first.rank) {
            first = Some(Ranked { rank, key: *key });
        }
        if rank <= rank_min {
            break;
        }
    }

    first
}

/// Like [`VecDeque::partition_point`], but fast at both ends, where a queue is used most.
pub(super) fn partition_point<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    if items.front().is_none_or(|first| !is_before(first)) {
        0
    } else if items.back().is_some_and(&is_before) {
        items.len()
    } else {
        items.partition_point(is_before)
    }
}

/// An iterator over the records of a page, with their keys.
pub(super) enum Records<'a, R> {
    Packed(Unpacker<'a, R>),
    Open(vec_deque::Iter<'a, (u64, R)>),
}

impl<'a, R: Record> Iterator for Records<'a, R> {
    type Item = (u64, Cow<'a, R>);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(unpacker) => unpacker.next().map(|(key, record)| (key, Cow::Owned(record))),
            Self::Open(records) => records.next().map(|(key, record)| (*key, Cow::Borrowed(record))),
        }
    }
}
