//! Reading entries: recent ones from the in-memory cache, older ones from their segment files.
//!
//! During a read, the maintenance task may relocate an entry (copy it to the end of the log) and retire its
//! old segment (delete or reuse the file). The read then looks up the new location.
//!
//! To *repair* a damaged entry is to rewrite it from the cache or from another replica. See [`Log::repair`].

use super::group::{GroupLog, Slot};
use super::open_files::OpenSegment;
use super::record::{HEADER_LEN, Header, Location};
use super::scan::read_bodies;
use super::{Log, Record};
use crate::error::{Result, StorageError};
use bytes::Bytes;
use futures::future::try_join_all;
use quorate_types::{GroupId, LogId};
use std::ops::Range;

/// Nearby entries are fetched with one read, up to about this many bytes.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Maximum gap between two entries of one read. The gap holds records of other groups.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// Either [`GroupLog::unpurged_slot`] or [`GroupLog::retained_slot`], which also finds purged entries with a
/// live block.
type FindSlot = fn(&GroupLog, u64) -> Option<&Slot>;

/// An entry to be read. `bytes` is set if the entry is cached or has been read.
pub(super) struct PendingRead {
    pub(super) id: LogId,
    pub(super) has_block: bool,
    pub(super) len: u32,
    pub(super) location: Option<Location>,
    pub(super) bytes: Option<Bytes>,
}

impl PendingRead {
    pub(super) fn new(index: u64, slot: &Slot) -> Self {
        let (len, location, bytes) = (slot.len, slot.location, slot.bytes.clone());
        Self { id: LogId { term: slot.term, index }, has_block: slot.has_block, len, location, bytes }
    }

    /// Returns the location of the entry if its bytes have yet to be read.
    fn unread_location(&self) -> Option<Location> {
        self.location.filter(|_| self.bytes.is_none())
    }

    fn into_record(self) -> Option<Record> {
        Some(Record { id: self.id, has_block: self.has_block, bytes: self.bytes? })
    }
}

impl Log {
    /// Reads consecutive unpurged entries in `from..to`, up to a total of `bytes_max` bytes. If the first entry exists,
    /// it is returned even if it is larger than that. Waits for the repair of damaged entries.
    pub(crate) async fn read(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Record>> {
        let (mut reads, mut bytes) = (Vec::new(), 0_u64);
        if let Some(group) = self.lock_if_usable()?.groups.get(&group) {
            for (index, slot) in (from..to).map_while(|index| Some((index, group.unpurged_slot(index)?))) {
                bytes += u64::from(slot.len);
                if bytes > bytes_max as u64 && !reads.is_empty() {
                    break;
                }
                reads.push(PendingRead::new(index, slot));
            }
        }
        self.fetch(group, &mut reads).await?;
        // The result ends at the first entry that was truncated during the read.
        Ok(reads.into_iter().map_while(PendingRead::into_record).collect())
    }

    /// Reads an unpurged entry, or a purged entry that is retained for its message payloads. If the entry is damaged,
    /// waits until it is repaired or [marked as lost](Log::mark_lost).
    pub(crate) async fn retained_entry(&self, group: GroupId, index: u64) -> Result<Option<Record>> {
        let mut read = self.begin_read(group, index, GroupLog::retained_slot)?;
        tokio::select! {
            biased;
            fetched = self.fetch(group, read.as_mut_slice()) => fetched?,
            lost = self.wait_until_lost(group, index) => return Err(lost),
        }
        Ok(read.and_then(PendingRead::into_record))
    }

    /// Reads one unpurged entry without waiting for a repair. Returns `None` if the entry does not exist, is damaged,
    /// or was relocated and its segment retired during the read.
    pub(crate) async fn readable_entry(&self, group: GroupId, index: u64) -> Result<Option<Record>> {
        let Some(read) = self.begin_read(group, index, GroupLog::unpurged_slot)? else { return Ok(None) };
        self.try_read(group, read).await
    }

    /// Returns the bytes of an entry if they are in memory.
    pub(crate) fn cached_entry(&self, group: GroupId, index: u64) -> Option<Bytes> {
        self.lock_if_usable().ok()?.groups.get(&group)?.retained_slot(index)?.bytes.clone()
    }

    /// The size of a retained entry.
    pub(crate) fn entry_len(&self, group: GroupId, index: u64) -> Option<usize> {
        Some(self.begin_read(group, index, GroupLog::retained_slot).ok()??.len as usize)
    }

    /// See [`crate::GroupStorage::unverified_parts`].
    pub(crate) async fn unverified_parts(
        &self,
        group: GroupId,
        index: u64,
        ranges: &[Range<usize>],
    ) -> Option<Vec<Bytes>> {
        let read = self.begin_read(group, index, GroupLog::retained_slot).ok()??;
        let location = read.location.filter(|_| ranges.iter().all(|range| range.end <= read.len as usize))?;
        let OpenSegment { id, file } = self.open_segment(location.segment).await.ok()??;

        // The header shows that the file has this entry here, and not one from an earlier use.
        let in_body = ranges.iter().map(|range| HEADER_LEN + range.start..HEADER_LEN + range.end);
        let reads = in_body
            .chain(std::iter::once(0..HEADER_LEN))
            .map(|range| file.read_at(location.offset + range.start as u64, range.len()));
        let mut parts = try_join_all(Vec::from_iter(reads)).await.ok()?;

        let header = Header::decode(id, location.offset, &parts.pop()?)?;
        let is_retired = !self.state.lock().segments.contains_key(&location.segment);
        (header.group == group && header.id == read.id && !is_retired).then_some(parts)
    }

    /// Prepares to read the entry that `find` returns for `index`.
    fn begin_read(&self, group: GroupId, index: u64, find: FindSlot) -> Result<Option<PendingRead>> {
        let state = self.lock_if_usable()?;
        let slot = state.groups.get(&group).and_then(|group| find(group, index));
        Ok(slot.map(|slot| PendingRead::new(index, slot)))
    }

    /// Reads an entry without retrying. Returns `None` if it is damaged or its segment was retired during the read.
    pub(super) async fn try_read(&self, group: GroupId, mut read: PendingRead) -> Result<Option<Record>> {
        if let Some(location) = read.unread_location() {
            let bodies = self.read_adjacent(location.segment, &[(location.offset, read.len)]).await?;
            read.bytes = bodies.and_then(|mut bodies| bodies.pop().flatten());
            if read.bytes.is_none() {
                self.report_damage(group, read.id.index, location);
            }
        }
        Ok(read.into_record())
    }

    /// Reads the entries that are not cached, waiting for the repair of damaged ones. An entry that no longer exists is
    /// left without bytes.
    async fn fetch(&self, group: GroupId, mut reads: &mut [PendingRead]) -> Result<()> {
        while let Some(first) = reads.first() {
            let Some(location) = first.unread_location() else {
                reads = &mut reads[1..];
                continue;
            };
            let extents = adjacent_entries(reads, location);
            match self.read_adjacent(location.segment, &extents).await {
                Ok(Some(bodies)) => {
                    let is_damaged = bodies.first().is_none_or(Option::is_none);
                    for (read, body) in reads.iter_mut().zip(bodies) {
                        read.bytes = body;
                    }
                    // The record also looks damaged if its segment was retired and the file was reused during the read.
                    if is_damaged {
                        self.await_repair(group, reads, location).await?;
                    }
                }
                Ok(None) => self.refresh_locations(group, reads, location)?,
                Err(error @ StorageError::Io { .. }) => return Err(self.fail(error).await),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads nearby entries of one segment with a single read. `extents` has the record offset and body length of each.
    /// The result has `None` for each damaged entry. Returns `Ok(None)` if the segment has been retired.
    pub(super) async fn read_adjacent(
        &self,
        segment: u64,
        extents: &[(u64, u32)],
    ) -> Result<Option<Vec<Option<Bytes>>>> {
        let Some(OpenSegment { id, file }) = self.open_segment(segment).await? else { return Ok(None) };
        let bodies = match read_bodies(&file, id, extents).await {
            // On a network file system, deleting a file can fail a read that is in progress.
            Err(_) if !self.state.lock().segments.contains_key(&segment) => return Ok(None),
            bodies => bodies?,
        };

        // Copy each body, so that one small entry does not keep the whole read buffer allocated.
        let detach = |body: Bytes| if extents.len() > 1 { Bytes::copy_from_slice(&body) } else { body };
        Ok(Some(bodies.into_iter().map(|record| record.map(|(_, body)| detach(body))).collect()))
    }

    /// Looks up the locations of `reads` again, because entries can be relocated during a read. An entry that no longer
    /// exists ends up with neither bytes nor a location, and is reported as missing.
    pub(super) fn refresh_locations(
        &self,
        group: GroupId,
        reads: &mut [PendingRead],
        old_location: Location,
    ) -> Result<()> {
        let state = self.lock_if_usable()?;
        for read in reads.iter_mut().filter(|wanted| wanted.bytes.is_none()) {
            let slot = state.groups.get(&group).and_then(|group| group.retained_slot(read.id.index));
            let location = slot.filter(|slot| slot.term == read.id.term).and_then(|slot| slot.location);
            // If the slot still points to `old_location` and that segment is gone, treat the entry as missing. The
            // caller would otherwise retry the same location forever.
            read.location = location.filter(|location| {
                *location != old_location || state.segments.contains_key(&location.segment)
            });
        }
        Ok(())
    }
}

/// Returns the offsets and lengths of the leading entries that are close enough together for a single read.
pub(super) fn adjacent_entries(reads: &[PendingRead], first: Location) -> Vec<(u64, u32)> {
    let (mut extents, mut end) = (Vec::new(), first.offset);
    for read in reads {
        let Some(location) = read.unread_location() else { break };
        let is_near = location.segment == first.segment
            && location.offset >= end
            && location.offset - end <= GAP_BYTES_MAX;
        if !is_near || (!extents.is_empty() && location.offset - first.offset > READ_BYTES_MAX) {
            break;
        }
        end = location.offset + super::record::record_size(read.len);
        extents.push((location.offset, read.len));
    }
    extents
}
