//! The encoding of a page's row.
//!
//! ```text
//! row    = [format version][summary][table length] { [length][bytes] } { record }
//! record = [mask] { difference }
//! ```
//!
//! Each record is predicted from the one before it ([`Record::predict_next`]). The mask has a bit for each field whose
//! prediction was wrong, and the differences of these fields follow. Lengths and masks are varints (LEB128), and
//! differences are zigzag varints, as in Protocol Buffers. A record that was predicted correctly takes one byte.

use super::record::{EXTENT, FIELD_COUNT, Fields, KEY, Record, Table};
use super::summary::Summary;
use crate::codec::{self, DecodeError};
use bytes::Bytes;
use std::marker::PhantomData;

/// Enough for most pages, so that packing does not grow its buffer.
const ROW_BYTES_TYPICAL: usize = 4 << 10;

/// An encoded row.
pub(super) struct PackedRow {
    pub(super) bytes: Bytes,
    /// The position at which the summary ends and the table begins.
    pub(super) summary_end: usize,
}

/// The decoded beginning of a row.
pub(super) struct RowHead {
    pub(super) summary: Summary,
    /// See [`PackedRow::summary_end`].
    pub(super) summary_end: usize,
}

/// Encodes a row from records and their keys.
pub(super) fn pack<'a, R: Record + 'a>(
    summary: &Summary,
    records: impl Iterator<Item = &'a (u64, R)>,
) -> PackedRow {
    let mut table = Table::default();
    let mut packed = Vec::with_capacity(ROW_BYTES_TYPICAL);
    let mut predicted = Fields::default();

    for (key, record) in records {
        let mut fields = record.to_fields(&mut table);
        fields[KEY] = *key;
        put_record(&mut packed, &fields, &predicted);

        predicted = fields;
        predict_next::<R>(&mut predicted);
    }

    let mut head = codec::encode_row(summary);
    let summary_end = head.len();
    put_varint(&mut head, table.values.len() as u64);
    for value in &table.values {
        put_varint(&mut head, value.len() as u64);
        head.extend_from_slice(value);
    }

    // `concat` allocates the exact size, which matters because the row stays in memory.
    PackedRow { bytes: [head, packed].concat().into(), summary_end }
}

/// Decodes only the summary of a row.
pub(super) fn read_summary(row: &[u8]) -> Result<RowHead, DecodeError> {
    let (summary, summary_end) = codec::decode_row_prefix(row)?;

    Ok(RowHead { summary, summary_end })
}

/// Decodes the records of a row one at a time. It ends early if the row is malformed.
pub(super) struct Unpacker<'a, R> {
    rest: &'a [u8],
    table: Vec<&'a [u8]>,
    predicted: Fields,
    /// Records that end at or before this key are skipped.
    from: u64,
    record: PhantomData<R>,
}

impl<'a, R: Record> Unpacker<'a, R> {
    /// `body` is the part of the row after its summary.
    pub(super) fn new(mut body: &'a [u8], from: u64) -> Self {
        let table = take_table(&mut body);
        let rest = if table.is_some() { body } else { &[] };

        Self {
            rest,
            table: table.unwrap_or_default(),
            predicted: Fields::default(),
            from,
            record: PhantomData,
        }
    }
}

impl<R: Record> Iterator for Unpacker<'_, R> {
    type Item = (u64, R);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let fields = &mut self.predicted;
            take_record(&mut self.rest, fields)?;

            let key = fields[KEY];
            let is_wanted = key.saturating_add(fields[EXTENT]) > self.from;
            let record = if is_wanted { Some(R::from_fields(fields, &self.table)?) } else { None };
            predict_next::<R>(fields);

            if let Some(record) = record {
                return Some((key, record));
            }
        }
    }
}

fn predict_next<R: Record>(fields: &mut Fields) {
    fields[KEY] = fields[KEY].wrapping_add(fields[EXTENT]);
    R::predict_next(fields);
}

fn put_record(out: &mut Vec<u8>, fields: &Fields, predicted: &Fields) {
    let wrong = (0..FIELD_COUNT).filter(|index| fields[*index] != predicted[*index]);
    put_varint(out, wrong.clone().fold(0, |mask, index| mask | 1 << index));

    for index in wrong {
        let difference = fields[index].wrapping_sub(predicted[index]).cast_signed();
        put_varint(out, ((difference << 1) ^ (difference >> 63)).cast_unsigned());
    }
}

/// Corrects the predicted `fields` with the next record of `bytes`.
fn take_record(bytes: &mut &[u8], fields: &mut Fields) -> Option<()> {
    let mut mask = take_varint(bytes)?;

    while mask != 0 {
        let field = fields.get_mut(mask.trailing_zeros() as usize)?;
        let zigzag = take_varint(bytes)?;

        *field = field.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
        mask &= mask - 1;
    }

    Some(())
}

fn take_table<'a>(bytes: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let mut table = Vec::new();

    for _ in 0..take_varint(bytes)? {
        let length = usize::try_from(take_varint(bytes)?).ok()?;
        table.push(bytes.split_off(..length)?);
    }

    Some(table)
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }

    out.push(value.to_le_bytes()[0]);
}

pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    let mut shift = 0;

    loop {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;

        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
}
