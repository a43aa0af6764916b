//! Reading entries: recent ones from the in-memory cache, older ones from their segment files.
//!
//! During a read, the maintenance task may *relocate* an entry (copy it to the end of the log) and *retire* its old
//! segment (delete or reuse the file). The read then looks up the new location.

use super::group::Slot;
use super::record::Location;
use super::scan::read_bodies;
use super::state::State;
use super::{Log, Record};
use crate::error::StorageError;
use bytes::Bytes;
use quorate_types::{GroupId, LogId};
use std::sync::Arc;

/// Nearby entries are fetched with one read, up to about this many bytes.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Maximum gap between two entries of one read. The gap holds records of other groups.
const GAP_BYTES_MAX: u64 = 64 << 10;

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
}

impl Log {
    /// Reads consecutive unpurged entries in `from..to`, up to a total of `bytes_max` bytes. If the first entry exists,
    /// it is returned even if it is larger than that.
    pub(crate) async fn read(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Record>, StorageError> {
        let reads = {
            let state = self.lock_if_usable()?;
            let entry = |index| state.groups.get(&group).and_then(|group| group.entry(index));
            let (mut reads, mut bytes) = (Vec::new(), 0_u64);
            for index in from..to {
                let Some(slot) = entry(index) else { break };
                bytes += u64::from(slot.len);
                if bytes > bytes_max as u64 && !reads.is_empty() {
                    break;
                }
                reads.push(PendingRead::new(index, slot));
            }
            reads
        };
        // The result ends at the first entry that was truncated during the read.
        let records = self.fetch(group, reads).await?;
        Ok(records.into_iter().map_while(|record| record).collect())
    }

    /// Reads an unpurged entry, or a purged entry that is retained for its message payloads.
    pub(crate) async fn entry(&self, group: GroupId, index: u64) -> Result<Option<Record>, StorageError> {
        let read = {
            let state = self.lock_if_usable()?;
            let slot = state.groups.get(&group).and_then(|group| group.slot(index));
            slot.map(|slot| PendingRead::new(index, slot))
        };
        let records = self.fetch(group, read.into_iter().collect()).await?;
        Ok(records.into_iter().next().flatten())
    }

    /// Reads the entries that are not cached, waiting for the repair of damaged ones. The result has `None` for each
    /// entry that no longer exists.
    async fn fetch(
        &self,
        group: GroupId,
        mut reads: Vec<PendingRead>,
    ) -> Result<Vec<Option<Record>>, StorageError> {
        let mut cursor = 0;
        while let Some(first) = reads.get(cursor) {
            let Some(location) = first.location.filter(|_| first.bytes.is_none()) else {
                cursor += 1;
                continue;
            };
            let extents = adjacent_entries(reads.get(cursor..).unwrap_or_default(), location);
            match self.read_adjacent(location.segment, &extents).await {
                Ok(Some(bodies)) => {
                    let is_damaged = bodies.first().is_none_or(Option::is_none);
                    for (read, body) in reads.iter_mut().skip(cursor).zip(bodies) {
                        read.bytes = body;
                    }
                    // The record also looks damaged if its segment was retired and the file was reused during the read.
                    if is_damaged {
                        self.await_repair(group, &mut reads, cursor, location).await?;
                    }
                }
                Ok(None) => self.refresh_locations(group, &mut reads, cursor, location)?,
                Err(error @ StorageError::Io { .. }) => return Err(self.fail(error).await),
                Err(error) => return Err(error),
            }
        }
        let record = |read: PendingRead| {
            read.bytes.map(|bytes| Record { id: read.id, has_block: read.has_block, bytes })
        };
        Ok(reads.into_iter().map(record).collect())
    }

    /// Reads nearby entries of one segment with a single read. The result has `None` for each damaged entry. Returns
    /// `Ok(None)` if the segment has been retired.
    pub(super) async fn read_adjacent(
        &self,
        segment: u64,
        extents: &[(u64, u32)],
    ) -> Result<Option<Vec<Option<Bytes>>>, StorageError> {
        let segment_file =
            self.lock().segments.get(&segment).map(|segment| (segment.id, Arc::clone(&segment.file)));
        let Some((id, file)) = segment_file else { return Ok(None) };
        let bodies = read_bodies(&file, id, extents).await?;
        // Copy each body, so that one small entry does not keep the whole read buffer allocated.
        let detach = |body: Bytes| if extents.len() > 1 { Bytes::copy_from_slice(&body) } else { body };
        Ok(Some(bodies.into_iter().map(|record| record.map(|(_, body)| detach(body))).collect()))
    }

    /// Looks up the locations of `reads[cursor..]` again, because entries can be relocated during a read. An entry that
    /// no longer exists ends up with neither bytes nor a location, and is reported as missing.
    pub(super) fn refresh_locations(
        &self,
        group: GroupId,
        reads: &mut [PendingRead],
        cursor: usize,
        old_location: Location,
    ) -> Result<(), StorageError> {
        let state = self.lock_if_usable()?;
        for read in reads.iter_mut().skip(cursor).filter(|wanted| wanted.bytes.is_none()) {
            let location = current_location(&state, group, read);
            // An entry that still points into a retired segment has just been dropped.
            read.location = location.filter(|location| {
                *location != old_location || state.segments.contains_key(&location.segment)
            });
        }
        Ok(())
    }
}

/// Returns the current location of the entry, if it still exists.
fn current_location(state: &State, group: GroupId, read: &PendingRead) -> Option<Location> {
    let slot = state.groups.get(&group)?.slot(read.id.index)?;
    slot.location.filter(|_| slot.term == read.id.term)
}

/// Returns the offsets and lengths of the leading entries that are close enough together for a single read.
pub(super) fn adjacent_entries(reads: &[PendingRead], first: Location) -> Vec<(u64, u32)> {
    let (mut extents, mut end) = (Vec::new(), first.offset);
    for read in reads {
        let Some(location) = read.location.filter(|_| read.bytes.is_none()) else { break };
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
