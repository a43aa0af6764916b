//! Reads the records of a segment file, and tells a torn write from damage. Startup, indexing and salvage scan whole
//! segments; other readers fetch known records with [`read_bodies`].
//!
//! Only the last write can be torn, because a write starts only after the previous one is durable. So an
//! invalid record that is followed by a valid record of a later write is damage. So is one before the
//! [recorded end](super::end_file).

use super::record::{ALIGN, BODY_BYTES_MAX, HEADER_LEN, Header, Kind, SegmentStart, record_size};
use super::segment::SegmentId;
use crate::disk::{DiskFile, unreadable};
use crate::envelope::Malformed;
use crate::error::{Result, corrupt, io};
use bytes::Bytes;
use quorate_types::simulation;
use std::sync::Arc;

/// Bytes read at a time, so that a scan never holds a whole segment in memory.
const CHUNK_BYTES: usize = 1 << 20;

/// A record and its offset. `body` is empty for entries, because a replay does not need their bytes.
#[derive(Clone, Debug)]
pub(crate) struct ScannedRecord {
    pub(crate) header: Header,
    pub(crate) offset: u64,
    pub(crate) body: Bytes,
    /// Whether the record is an entry whose bytes on disk are damaged.
    pub(crate) is_damaged: bool,
}

/// The result of scanning a segment.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) records: Vec<ScannedRecord>,
    /// The offset at which the last valid record ends.
    pub(crate) end: u64,
    /// Number of the write that the last valid record belongs to.
    pub(crate) write_number: u32,
    /// Whether the last valid record is the last record of its write.
    pub(crate) is_write_complete: bool,
    /// The offset and size of each valid record beyond `end`. These are left over from a torn write and must be zeroed.
    pub(crate) stray: Vec<(u64, u64)>,
    /// Whether this scan was made to salvage a damaged log. If so, records may be missing anywhere in the segment.
    pub(crate) is_salvaged: bool,
}

/// How a scan treats a destroyed record: one that is neither torn nor an entry with a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDestroyed {
    /// Fail with [`StorageError::Corrupt`](crate::StorageError::Corrupt).
    Fail,
    /// Continue with the next valid header.
    Skip,
}

/// The known bounds of the offset at which the records of a segment end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The scan stops at this offset.
    Exactly(u64),
    /// The scan continues up to the first missing or torn record after this offset.
    AtLeast(u64),
}

impl Scan {
    /// Returns the state of a scan before the first record.
    pub(crate) fn empty() -> Self {
        Self { is_write_complete: true, ..Self::default() }
    }

    /// Returns the scan result of a sealed segment with the given records.
    pub(crate) fn of_sealed(records: Vec<ScannedRecord>, end: u64, write_number: u32) -> Self {
        Self { records, end, write_number, is_write_complete: true, ..Self::default() }
    }

    /// Returns true if the segment's first write is complete. Until then, the segment is not part of the log.
    pub(crate) fn is_first_write_complete(&self) -> bool {
        self.write_number > 1 || (self.is_write_complete && !self.records.is_empty())
    }

    /// Returns true if a record with this header may come next: it continues an incomplete write or starts the next
    /// write.
    fn continues_with(&self, header: &Header) -> bool {
        let is_same_write = !self.is_write_complete && header.write_number == self.write_number;
        is_same_write || header.write_number == self.write_number + 1
    }

    fn push(&mut self, record: ScannedRecord) {
        self.write_number = record.header.write_number;
        self.is_write_complete = record.header.ends_write;
        self.end += record.header.size();
        self.records.push(record);
    }
}

/// A buffered reader that holds at most one chunk, or one record if that is larger.
struct SegmentReader {
    file: Arc<dyn DiskFile>,
    segment: SegmentId,
    /// The length of the file in bytes.
    len: u64,
    /// The file offset of the buffered `bytes`.
    start: u64,
    bytes: Bytes,
}

impl SegmentReader {
    async fn open(file: &Arc<dyn DiskFile>, segment: SegmentId) -> Result<Self> {
        let len = file.size().await.map_err(io("measuring", &segment.path()))?;
        Ok(Self { file: Arc::clone(file), segment, len, start: 0, bytes: Bytes::new() })
    }

    /// Returns true if the record with this header fits in the file. Its padding may extend beyond the end.
    fn fits(&self, header: &Header, offset: u64) -> bool {
        header.size() <= (self.len + ALIGN).saturating_sub(offset)
    }

    /// Reads `len` bytes at `offset`, or fewer at the end of the file.
    async fn get(&mut self, offset: u64, len: usize) -> Result<Bytes> {
        let len = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX).min(len);
        let buffered_slice = |reader: &Self| {
            let from = usize::try_from(offset.checked_sub(reader.start)?).ok()?;
            (from.checked_add(len)? <= reader.bytes.len()).then(|| reader.bytes.slice(from..from + len))
        };
        if let Some(slice) = buffered_slice(self) {
            return Ok(slice);
        }
        let bytes = unreadable::read(&*self.file, offset, len.max(CHUNK_BYTES)).await;
        self.bytes = bytes.map_err(io("reading", &self.segment.path()))?;
        self.start = offset;
        Ok(buffered_slice(self).unwrap_or_else(|| self.bytes.clone()))
    }

    /// Returns the header at `offset` if it is valid and its record fits in the file.
    async fn header(&mut self, offset: u64) -> Result<Option<Header>> {
        let header = self.get(offset, HEADER_LEN).await?;
        Ok(Header::decode(self.segment, offset, &header).filter(|header| self.fits(header, offset)))
    }

    /// Returns the record at `offset` if its body matches `header`.
    async fn body(&mut self, header: Header, offset: u64) -> Result<Option<ScannedRecord>> {
        let body = self.get(offset + HEADER_LEN as u64, header.len as usize).await?;
        if !header.matches_body(&body) && !simulation::bug_enabled("ignore checksums") {
            return Ok(None);
        }
        // A copy, because a slice would keep the chunk in memory.
        let body = if header.kind.has_entry() { Bytes::new() } else { Bytes::copy_from_slice(&body) };
        Ok(Some(ScannedRecord { header, offset, body, is_damaged: false }))
    }

    /// Returns true if the device can read the record at `offset`. Without a valid header, only the header's bytes are
    /// tried.
    async fn is_readable(&self, offset: u64, header: Option<Header>) -> Result<bool> {
        let len = HEADER_LEN + header.map_or(0, |header| header.len as usize);
        let read = unreadable::try_read(&*self.file, offset, len).await;
        Ok(read.map_err(io("reading", &self.segment.path()))?.is_some())
    }

    /// Returns the first valid header at or after `offset`, and its offset.
    async fn next_header(&mut self, mut offset: u64) -> Result<Option<(u64, Header)>> {
        while offset + HEADER_LEN as u64 <= self.len {
            let chunk = self.get(offset, CHUNK_BYTES).await?;
            let Some(header_offset) = find_header(self.segment, offset, &chunk) else {
                // The next chunk begins where a header could have been cut off by the end of this one.
                offset += (chunk.len().saturating_sub(HEADER_LEN) as u64 / ALIGN + 1) * ALIGN;
                continue;
            };
            if let Some(header) = self.header(header_offset).await? {
                return Ok(Some((header_offset, header)));
            }
            offset = header_offset + ALIGN;
        }
        Ok(None)
    }

    /// Searches for valid records after the invalid record at `offset`, which belongs to write number `invalid_write`
    /// or an earlier one.
    async fn search_after(&mut self, mut offset: u64, invalid_write: u32) -> Result<AfterInvalid> {
        let mut stray = Vec::new();
        while let Some((header_offset, header)) = self.next_header(offset).await? {
            offset = header_offset + ALIGN;
            if let Some(record) = self.body(header, header_offset).await? {
                // A record of an earlier write is left over from an earlier torn write. A previous startup may have
                // zeroed it and then failed to sync.
                if record.header.write_number > invalid_write {
                    return Ok(AfterInvalid::LaterWrite(record.header.write_number));
                }
                offset = header_offset + record.header.size();
                stray.push((header_offset, record.header.size()));
            }
        }
        Ok(AfterInvalid::NoLaterWrite { stray })
    }
}

/// The result of searching the file after an invalid record.
enum AfterInvalid {
    /// A record of the given later write. That write started after the invalid record was synced, so the record is
    /// damaged, not torn.
    LaterWrite(u32),
    /// No record of a later write. `stray` lists the records that are left over from a torn write.
    NoLaterWrite { stray: Vec<(u64, u64)> },
}

/// Continues `scan`, which is empty or lists the first records of `segment`.
///
/// An invalid record is damaged, not torn, if it is before `end`, if a later write follows it, or if the device cannot read
/// it (it may have been confirmed). If the damaged record is an entry with an intact header, the scan marks it and
/// continues, because another replica may have the bytes.
///
/// # Errors
/// With [`OnDestroyed::Fail`], `StorageError::Corrupt` for any other damage. The lost record
/// may have been a vote or the end of a group's log.
pub(crate) async fn scan(
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
    mut scan: Scan,
    end: End,
    on_destroyed: OnDestroyed,
) -> Result<Scan> {
    let mut reader = SegmentReader::open(file, segment).await?;
    let (End::Exactly(durable_end) | End::AtLeast(durable_end)) = end;
    // The highest write number that a search has found. Earlier writes cannot be torn.
    let mut newest_write = 0;
    while scan.end < durable_end || matches!(end, End::AtLeast(_)) {
        let header = reader.header(scan.end).await?.filter(|header| scan.continues_with(header));
        if let Some(header) = header
            && let Some(record) = reader.body(header, scan.end).await?
        {
            scan.push(record);
            continue;
        }
        // The invalid record starts the next write if the last one is complete. Otherwise it belongs to the incomplete
        // write.
        let invalid_write = if scan.is_write_complete { scan.write_number + 1 } else { scan.write_number };
        let may_be_torn = scan.end >= durable_end && invalid_write >= newest_write;
        if may_be_torn && reader.is_readable(scan.end, header).await? {
            match reader.search_after(scan.end, invalid_write).await? {
                AfterInvalid::LaterWrite(write) => newest_write = write,
                AfterInvalid::NoLaterWrite { stray } => {
                    scan.stray = stray;
                    break;
                }
            }
        }
        if let Some(header) = header.filter(|header| header.kind.has_entry()) {
            scan.push(ScannedRecord { header, offset: scan.end, body: Bytes::new(), is_damaged: true });
            continue;
        }
        if on_destroyed == OnDestroyed::Fail {
            return Err(corrupt(&segment.path(), scan.end, Malformed::Checksum));
        }
        let Some((offset, header)) = reader.next_header(scan.end + ALIGN).await? else { break };
        tracing::warn!(path = segment.path(), from = scan.end, to = offset, "skipping destroyed records");
        (scan.end, scan.write_number, scan.is_write_complete) = (offset, header.write_number, false);
    }
    Ok(scan)
}

/// Reads the [`Kind::SegmentStart`] record of a segment, which describes the previous segment. Returns `None` if it is
/// missing or damaged.
pub(crate) async fn read_start(file: &Arc<dyn DiskFile>, segment: SegmentId) -> Result<Option<SegmentStart>> {
    let mut reader = SegmentReader::open(file, segment).await?;
    let Some(header) = reader.header(0).await?.filter(|header| header.kind == Kind::SegmentStart) else {
        return Ok(None);
    };
    let record = reader.body(header, 0).await?;
    Ok(record.and_then(|record| SegmentStart::decode(&record.body).ok()))
}

/// Returns the file offset of the first valid header in `chunk`, which begins at `offset`.
fn find_header(segment: SegmentId, offset: u64, chunk: &[u8]) -> Option<u64> {
    let step = usize::try_from(ALIGN).unwrap_or(8);
    (0..chunk.len().saturating_sub(HEADER_LEN - 1)).step_by(step).find_map(|chunk_offset| {
        let file_offset = offset + chunk_offset as u64;
        Header::decode(segment, file_offset, chunk.get(chunk_offset..)?).map(|_| file_offset)
    })
}

/// Reads the records in `extents` (record offset and body length, in ascending order) with a single read. The result
/// has `None` for each damaged record.
///
/// # Errors
/// Any disk error except an unreadable sector (`EIO`), which only makes its records damaged.
pub(crate) async fn read_bodies(
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
    extents: &[(u64, u32)],
) -> Result<Vec<Option<(Header, Bytes)>>> {
    let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(Vec::new()) };
    debug_assert!(extents.iter().all(|(_, len)| *len as usize <= BODY_BYTES_MAX));
    let len = last.0 + record_size(last.1) - first.0;
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    let bytes = unreadable::read(&**file, first.0, len).await.map_err(io("reading", &segment.path()))?;
    let decode_at = |offset: u64| {
        let start = usize::try_from(offset - first.0).ok()?;
        let header = Header::decode(segment, offset, bytes.get(start..)?)?;
        let body = start + HEADER_LEN..start + HEADER_LEN + header.len as usize;
        let is_valid =
            header.matches_body(bytes.get(body.clone())?) || simulation::bug_enabled("ignore checksums");
        is_valid.then(|| (header, bytes.slice(body)))
    };
    Ok(extents.iter().map(|(offset, _)| decode_at(*offset)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    const SEGMENT: SegmentId = SegmentId { number: 3, salt: 4 };

    /// A record without a body.
    fn record(offset: u64, write: u32) -> Bytes {
        Bytes::copy_from_slice(&Header::noop(write).encode(SEGMENT, offset))
    }

    async fn scan_of(writes: &[(u64, u32)]) -> Result<Scan> {
        let disk = SimDisk::new(1).mount();
        let file = disk.open("s", true).await.unwrap();
        for (offset, write) in writes {
            file.write_at(*offset, record(*offset, *write)).await.unwrap();
        }
        file.write_at(4_096, Bytes::from_static(&[0; 512])).await.unwrap();
        scan(&file, SEGMENT, Scan::empty(), End::AtLeast(0), OnDestroyed::Fail).await
    }

    #[tokio::test]
    async fn record_beyond_tail_is_damage_only_if_from_later_write() {
        let size = record_size(0);
        let complete = [(0, 1), (size, 2)];
        for (stray, is_damage) in [(1, false), (2, false), (3, false), (4, true)] {
            let found = scan_of(&[complete[0], complete[1], (1_024, stray)]).await;
            assert_eq!(found.is_err(), is_damage, "write {stray}");
            if let Ok(found) = found {
                assert_eq!((found.end, found.stray), (2 * size, vec![(1_024, size)]), "write {stray}");
            }
        }
        // A record cannot continue a write that is already complete.
        let found = scan_of(&[complete[0], complete[1], (2 * size, 2)]).await.unwrap();
        assert_eq!((found.end, found.stray), (2 * size, vec![(2 * size, size)]));
    }
}
