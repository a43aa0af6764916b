//! Reading a segment from its beginning, and telling a torn tail from damage.

use super::flipped_bit;
use super::record::{ALIGN, BODY_BYTES_MAX, HEADER_LEN, Header, Kind, SegmentStart, record_size};
use super::segment::SegmentId;
use crate::disk::{DiskFile, unreadable};
use crate::envelope::Malformed;
use crate::error::{StorageError, io};
use bytes::Bytes;
use quorate_types::probe;
use std::sync::Arc;

/// How much is read at once: a scan must not hold a segment in memory.
const CHUNK: usize = 1 << 20;

/// A record and where it lies; the body only where it is needed to rebuild the log's index.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) header: Header,
    pub(crate) offset: u64,
    pub(crate) body: Bytes,
    /// It is an entry, and its bytes are not what was written.
    pub(crate) damaged: bool,
}

/// What a scan found.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) records: Vec<Scanned>,
    /// Where the last valid record ends.
    pub(crate) end: u64,
    /// Number of the write that the last valid record belongs to.
    pub(crate) write: u32,
    /// The last valid record is the last of its write.
    pub(crate) whole: bool,
    /// Records behind the end that are valid by themselves: leftovers of a torn write, to be blanked.
    pub(crate) stray: Vec<(u64, u64)>,
    /// A salvage made this scan: records may be missing, also at the head and at the end of the segment.
    pub(crate) salvaged: bool,
}

/// How a scan treats a destroyed record: one that is neither torn, nor correctable, nor an entry with a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDestroyed {
    /// Fail with [`StorageError::Corrupt`].
    Fail,
    /// Continue with the next valid header.
    Skip,
}

impl Scan {
    /// What a scan of a full segment with these records finds.
    pub(crate) fn of_full(records: Vec<Scanned>, end: u64, write: u32) -> Self {
        Self { records, end, write, whole: true, ..Self::default() }
    }

    /// Whether a record with this header may follow: in the same write, or in the next one.
    fn continues_with(&self, header: &Header) -> bool {
        let same = !self.whole && header.write == self.write;
        same || header.write == self.write + 1
    }

    fn push(&mut self, record: Scanned) {
        self.write = record.header.write;
        self.whole = record.header.last_of_write;
        self.end += record.header.size();
        self.records.push(record);
    }
}

/// Reads forward through a file without ever holding more than a chunk (or one record).
struct Window {
    file: Arc<dyn DiskFile>,
    path: String,
    len: u64,
    start: u64,
    bytes: Bytes,
}

impl Window {
    async fn open(file: &Arc<dyn DiskFile>, path: &str) -> Result<Self, StorageError> {
        let len = file.size().await.map_err(io("measuring", path))?;
        let file = Arc::clone(file);
        Ok(Self { file, path: path.to_owned(), len, start: 0, bytes: Bytes::new() })
    }

    /// `len` bytes from `offset`, or fewer at the end of the file.
    async fn get(&mut self, offset: u64, len: usize) -> Result<Bytes, StorageError> {
        let len = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX).min(len);
        let inside = |window: &Self| {
            let from = usize::try_from(offset.checked_sub(window.start)?).ok()?;
            (from.checked_add(len)? <= window.bytes.len()).then(|| window.bytes.slice(from..from + len))
        };
        if let Some(found) = inside(self) {
            return Ok(found);
        }
        let bytes = unreadable::read(&*self.file, offset, len.max(CHUNK)).await;
        self.bytes = bytes.map_err(io("reading", &self.path))?;
        self.start = offset;
        Ok(inside(self).unwrap_or_else(|| self.bytes.clone()))
    }

    /// The header at `offset`, when there is one and the file is long enough for its record.
    async fn header(&mut self, segment: SegmentId, offset: u64) -> Result<Option<Header>, StorageError> {
        let header = self.get(offset, HEADER_LEN).await?;
        let fits = |header: &Header| record_size(header.len) <= (self.len + ALIGN).saturating_sub(offset);
        Ok(Header::decode(segment, offset, &header).filter(fits))
    }

    /// The record at `offset` with this header, when its body is what was written.
    async fn body(&mut self, header: Header, offset: u64) -> Result<Option<Scanned>, StorageError> {
        let body = self.get(offset + HEADER_LEN as u64, header.len as usize).await?;
        if !header.fits(&body) && !probe::planted("ignore checksums") {
            return Ok(None);
        }
        // A copy, because a slice would keep the chunk in memory.
        let body = if header.kind.has_entry() { Bytes::new() } else { Bytes::copy_from_slice(&body) };
        Ok(Some(Scanned { header, offset, body, damaged: false }))
    }

    /// The record at `offset` if only one of its bits has flipped. What is on the disk stays wrong, so an entry counts as damaged: it is
    /// written again.
    async fn corrected(&mut self, segment: SegmentId, offset: u64) -> Result<Option<Scanned>, StorageError> {
        let bytes = self.get(offset, HEADER_LEN).await?;
        let intact = Header::decode(segment, offset, &bytes);
        let header = intact.or_else(|| flipped_bit::correct_header(segment, offset, &bytes));
        let fits = |header: &Header| record_size(header.len) <= (self.len + ALIGN).saturating_sub(offset);
        let Some(header) = header.filter(fits) else { return Ok(None) };
        let body = self.get(offset + HEADER_LEN as u64, header.len as usize).await?;
        let body = match header.fits(&body) {
            true => Some(body.to_vec()),
            false if intact.is_some() => flipped_bit::correct(&body, header.body_crc),
            false => None,
        };
        let damaged = header.kind.has_entry();
        let scanned = |body: Vec<u8>| {
            let body = if damaged { Bytes::new() } else { body.into() };
            Scanned { header, offset, body, damaged }
        };
        Ok(body.map(scanned))
    }

    /// Whether the device can read the record at `offset`. Without a valid header, only the place of the header is tried.
    async fn is_readable(&self, offset: u64, header: Option<Header>) -> Result<bool, StorageError> {
        let len = HEADER_LEN + header.map_or(0, |header| header.len as usize);
        let read = unreadable::try_read(&*self.file, offset, len).await;
        Ok(read.map_err(io("reading", &self.path))?.is_some())
    }

    /// The first valid header at or after `offset`, and its offset.
    async fn next_header(
        &mut self,
        segment: SegmentId,
        mut offset: u64,
    ) -> Result<Option<(u64, Header)>, StorageError> {
        while offset + HEADER_LEN as u64 <= self.len {
            let chunk = self.get(offset, CHUNK).await?;
            let Some(at) = candidate(segment, offset, &chunk) else {
                // The next chunk begins where a header could have been cut off by the end of this one.
                offset += (chunk.len().saturating_sub(HEADER_LEN) as u64 / ALIGN + 1) * ALIGN;
                continue;
            };
            if let Some(header) = self.header(segment, at).await? {
                return Ok(Some((at, header)));
            }
            offset = at + ALIGN;
        }
        Ok(None)
    }

    /// Looks for records behind a bad one at `offset`, which belongs to write `torn` or an earlier one.
    async fn behind(&mut self, segment: SegmentId, offset: u64, torn: u32) -> Result<Behind, StorageError> {
        let (mut offset, mut stray) = (offset, Vec::new());
        while let Some((at, header)) = self.next_header(segment, offset).await? {
            offset = at + ALIGN;
            if let Some(record) = self.body(header, at).await? {
                // One of an earlier write is left of an earlier tear: a start may have blanked it, and its sync have failed.
                if record.header.write > torn {
                    return Ok(Behind::Write(record.header.write));
                }
                offset = at + record.header.size();
                stray.push((at, record.header.size()));
            }
        }
        Ok(Behind::Nothing { stray })
    }
}

/// What lies behind a bad record.
enum Behind {
    /// A record of this later write. It was begun after the bad record had been synced: that was whole once.
    Write(u32),
    /// Nothing, or leftovers of a torn write.
    Nothing { stray: Vec<(u64, u64)> },
}

/// Reads `segment` up to the end of its records: `end`, if that is known, or else the first record of a write that was torn.
///
/// A record before the end can be damaged. When its header is whole and it is an entry, the scan notes the damage and continues: another
/// replica may have the bytes. A record that the device cannot read is never taken for a torn one, because it may have been confirmed.
///
/// # Errors
/// With [`OnDestroyed::Fail`], [`StorageError::Corrupt`] when anything else is damaged: it may have been a vote, or the end of a log.
pub(crate) async fn scan(
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
    end: Option<u64>,
    on_destroyed: OnDestroyed,
) -> Result<Scan, StorageError> {
    let mut window = Window::open(file, &segment.path()).await?;
    let mut found = Scan { whole: true, ..Scan::default() };
    let mut newest_write = 0;
    while end.is_none_or(|end| found.end < end) {
        let header = window.header(segment, found.end).await?.filter(|header| found.continues_with(header));
        let whole = match header {
            Some(header) => window.body(header, found.end).await?,
            None => None,
        };
        if let Some(record) = whole {
            found.push(record);
            continue;
        }
        // The bad record belongs to the write after the last whole one, or to the one that was cut short.
        let torn = if found.whole { found.write + 1 } else { found.write };
        if end.is_none() && torn >= newest_write && window.is_readable(found.end, header).await? {
            match window.behind(segment, found.end, torn).await? {
                Behind::Write(write) => newest_write = write,
                Behind::Nothing { stray } => {
                    found.stray = stray;
                    break;
                }
            }
        }
        if let Some(header) = header.filter(|header| header.kind.has_entry()) {
            found.push(Scanned { header, offset: found.end, body: Bytes::new(), damaged: true });
            continue;
        }
        let corrected = window.corrected(segment, found.end).await?;
        if let Some(record) = corrected.filter(|record| found.continues_with(&record.header)) {
            probe::sometimes("flipped bit corrected");
            tracing::warn!(path = segment.path(), offset = found.end, "a flipped bit is corrected");
            found.push(record);
            continue;
        }
        if on_destroyed == OnDestroyed::Fail {
            let reason = Malformed::Checksum;
            return Err(StorageError::Corrupt { path: segment.path(), offset: found.end, reason });
        }
        let Some((offset, header)) = window.next_header(segment, found.end + ALIGN).await? else { break };
        tracing::warn!(path = segment.path(), from = found.end, to = offset, "destroyed records are skipped");
        (found.end, found.write, found.whole) = (offset, header.write, false);
    }
    Ok(found)
}

/// What the head of a segment says of the one before; `None` when it cannot be read.
pub(crate) async fn read_start(
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
) -> Result<Option<SegmentStart>, StorageError> {
    let mut window = Window::open(file, &segment.path()).await?;
    let Some(header) = window.header(segment, 0).await?.filter(|header| header.kind == Kind::Header) else {
        return Ok(None);
    };
    let record = window.body(header, 0).await?;
    Ok(record.and_then(|record| SegmentStart::decode(&record.body).ok()))
}

/// The first place in `chunk` (which begins at `offset`) where a header decodes.
fn candidate(segment: SegmentId, offset: u64, chunk: &[u8]) -> Option<u64> {
    let step = usize::try_from(ALIGN).unwrap_or(8);
    (0..chunk.len().saturating_sub(HEADER_LEN - 1)).step_by(step).find_map(|at| {
        let here = offset + at as u64;
        Header::decode(segment, here, chunk.get(at..)?).map(|_| here)
    })
}

/// Reads records that were found before; `None` for each that is not what was written.
///
/// # Errors
/// Those of the disk.
pub(crate) async fn read_bodies(
    file: &Arc<dyn DiskFile>,
    segment: SegmentId,
    places: &[(u64, u32)],
) -> Result<Vec<Option<(Header, Bytes)>>, StorageError> {
    let (Some(first), Some(last)) = (places.first(), places.last()) else { return Ok(Vec::new()) };
    debug_assert!(places.iter().all(|(_, len)| *len as usize <= BODY_BYTES_MAX));
    let len = last.0 + record_size(last.1) - first.0;
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    let bytes = unreadable::read(&**file, first.0, len).await.map_err(io("reading", &segment.path()))?;
    let mut bodies = Vec::with_capacity(places.len());
    for (offset, _) in places {
        let at = usize::try_from(offset - first.0).unwrap_or(usize::MAX).min(bytes.len());
        let record = bytes.slice(at..);
        let found = Header::decode(segment, *offset, &record).and_then(|header| {
            let body = HEADER_LEN..HEADER_LEN + header.len as usize;
            let body = (body.end <= record.len()).then(|| record.slice(body))?;
            (header.fits(&body) || probe::planted("ignore checksums")).then_some((header, body))
        });
        bodies.push(found);
    }
    Ok(bodies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    const SEGMENT: SegmentId = SegmentId { number: 3, salt: 4 };

    /// A record without a body.
    fn record(offset: u64, write: u32) -> Bytes {
        Bytes::copy_from_slice(&Header::resume(write).encode(SEGMENT, offset))
    }

    async fn scan_of(writes: &[(u64, u32)]) -> Result<Scan, StorageError> {
        let disk = SimDisk::new(1).mount();
        let file = disk.open("s", true).await.unwrap();
        for (offset, write) in writes {
            file.write_at(*offset, record(*offset, *write)).await.unwrap();
        }
        file.write_at(4_096, Bytes::from_static(&[0; 512])).await.unwrap();
        scan(&file, SEGMENT, None, OnDestroyed::Fail).await
    }

    #[tokio::test]
    async fn behind_the_tail_only_a_record_of_a_later_write_is_damage() {
        let size = record_size(0);
        let whole = [(0, 1), (size, 2)];
        for (stray, is_damage) in [(1, false), (2, false), (3, false), (4, true)] {
            let found = scan_of(&[whole[0], whole[1], (1_024, stray)]).await;
            assert_eq!(found.is_err(), is_damage, "write {stray}");
            if let Ok(found) = found {
                assert_eq!((found.end, found.stray), (2 * size, vec![(1_024, size)]), "write {stray}");
            }
        }
        // What ended its write is not gone on with.
        let found = scan_of(&[whole[0], whole[1], (2 * size, 2)]).await.unwrap();
        assert_eq!((found.end, found.stray), (2 * size, vec![(2 * size, size)]));
    }
}
