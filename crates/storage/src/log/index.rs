//! Segment index files. An index lists the records of one sealed (full) segment, so that startup need not read the
//! whole log.
//!
//! An index is a stored [`Scan`] without the bodies of entries and without their damage marks. The maintenance task
//! writes it, and uses it to list the entries that it copies out of the segment.
//!
//! The first part of the active segment is indexed too, at shutdown and by the verifier. An index is a second copy of
//! the record headers, so a bad sector in an indexed part damages only the entries in that sector.

use super::Log;
use super::record::Header;
use super::scan::{End, OnDestroyed, Scan, ScannedRecord, scan};
use super::segment::{ACTIVE_INDEX, SegmentId, index_path};
use crate::disk::{Disk, DiskFile};
use crate::envelope::{Decoder, Encoder, Malformed, unseal};
use crate::error::{Result, StorageError};
use crate::file;
use bytes::Bytes;
use std::sync::Arc;

const VERSION: u8 = 2;

/// Writes the index of a sealed segment. Durable on return.
pub(crate) async fn write(disk: &dyn Disk, segment: SegmentId, scan: &Scan) -> Result<()> {
    file::replace_checked(disk, &index_path(segment.number), &encode(segment, scan)).await
}

/// Scans a segment that has no complete index. Reads only the part after the index of the active segment, if that
/// index belongs to this segment.
pub(super) async fn scan_unindexed(
    disk: &dyn Disk,
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
    end: End,
    on_destroyed: OnDestroyed,
) -> Result<Scan> {
    let indexed = read_file(disk, ACTIVE_INDEX, segment).await?;
    scan(file, segment, indexed.unwrap_or_else(Scan::empty), end, on_destroyed).await
}

impl Log {
    /// Indexes the durable part of the active segment.
    pub(super) async fn index_active_segment(&self) -> Result<()> {
        let (segment, file, end) = {
            let mut state = self.state.lock();
            if state.indexed_end == state.durable_end {
                return Ok(());
            }
            state.indexed_end = state.durable_end;

            let active =
                state.segments.values().next_back().filter(|active| active.end > 0 && !state.is_salvaged);
            let Some((active, file)) = active.and_then(|active| Some((active, active.file.clone()?))) else {
                return Ok(());
            };
            (active.id, file, active.end)
        };

        match scan_unindexed(&*self.disk, &file, segment, End::Exactly(end), OnDestroyed::Fail).await {
            Ok(scan) => file::replace_checked(&*self.disk, ACTIVE_INDEX, &encode(segment, &scan)).await,
            // The segment was reused during the scan, or a header is already destroyed. A start reports such damage.
            Err(StorageError::Corrupt { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn encode(segment: SegmentId, scan: &Scan) -> Vec<u8> {
    let mut encoder = Encoder::new(VERSION).u64(segment.number).u64(scan.end).u32(scan.write_number);
    encoder = encoder.u8(u8::from(scan.is_salvaged));
    for record in &scan.records {
        // The header is stored exactly as in the segment. The header's checksum also covers the segment and offset.
        encoder = encoder.u64(record.offset).bytes(&record.header.encode(segment, record.offset));
        if !record.header.kind.has_entry() {
            encoder = encoder.bytes(&record.body);
        }
    }
    encoder.seal()
}

/// Checks the checksum and the format number of an encoded index.
pub(crate) fn check_version(bytes: &[u8]) -> Result<(), Malformed> {
    unseal(bytes, VERSION).map(drop)
}

/// Reads the index of a segment. Returns `None` if the index is missing or damaged; the caller must then scan the segment.
pub(crate) async fn read(disk: &dyn Disk, segment: SegmentId) -> Result<Option<Scan>> {
    read_file(disk, &index_path(segment.number), segment).await
}

async fn read_file(disk: &dyn Disk, path: &str, segment: SegmentId) -> Result<Option<Scan>> {
    match file::read_checked(disk, path).await {
        Ok(Some(bytes)) => Ok(decode(segment, &bytes).ok()),
        Ok(None) => Ok(None),
        Err(StorageError::Corrupt { path, .. }) => {
            tracing::warn!(path, "a segment index is damaged; scanning the segment instead");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn decode(segment: SegmentId, bytes: &[u8]) -> Result<Scan, Malformed> {
    let mut fields = unseal(bytes, VERSION)?;
    if fields.u64()? != segment.number {
        return Err(Malformed::Field);
    }
    let mut scan =
        Scan { end: fields.u64()?, write_number: fields.u32()?, is_write_complete: true, ..Scan::default() };
    scan.is_salvaged = fields.u8()? != 0;
    while !fields.is_empty() {
        scan.records.push(read_record(segment, &mut fields)?);
    }
    Ok(scan)
}

fn read_record(segment: SegmentId, fields: &mut Decoder<'_>) -> Result<ScannedRecord, Malformed> {
    let offset = fields.u64()?;
    let header = Header::decode(segment, offset, fields.bytes()?).ok_or(Malformed::Field)?;
    let body = if header.kind.has_entry() { Bytes::new() } else { Bytes::copy_from_slice(fields.bytes()?) };
    Ok(ScannedRecord { header, offset, body, is_damaged: false })
}
