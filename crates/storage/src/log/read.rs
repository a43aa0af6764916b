//! Reading entries: recent ones from the in-memory cache, older ones from their segment files.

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
const READ_BYTES: u64 = 1 << 20;
/// Maximum gap between two entries of one read. The gap holds records of other groups.
const GAP_BYTES: u64 = 64 << 10;

/// An entry to be read. `bytes` is set if the entry is cached or has been read.
pub(super) struct PendingRead {
    pub(super) id: LogId,
    pub(super) block: bool,
    pub(super) len: u32,
    pub(super) location: Option<Location>,
    pub(super) bytes: Option<Bytes>,
}

impl PendingRead {
    pub(super) fn new(index: u64, slot: &Slot) -> Self {
        let (len, location, bytes) = (slot.len, slot.location, slot.bytes.clone());
        Self { id: LogId { term: slot.term, index }, block: slot.block, len, location, bytes }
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
        let wanted = {
            let state = self.lock_if_usable()?;
            let entry = |index| state.groups.get(&group).and_then(|group| group.entry(index));
            let (mut wanted, mut bytes) = (Vec::new(), 0_u64);
            for index in from..to {
                let Some(slot) = entry(index) else { break };
                bytes += u64::from(slot.len);
                if bytes > bytes_max as u64 && !wanted.is_empty() {
                    break;
                }
                wanted.push(PendingRead::new(index, slot));
            }
            wanted
        };
        // The result ends at the first entry that was truncated during the read.
        let found = self.fetch(group, wanted).await?;
        Ok(found.into_iter().map_while(|record| record).collect())
    }

    /// Reads an unpurged entry, or a purged entry whose block is live.
    pub(crate) async fn entry(&self, group: GroupId, index: u64) -> Result<Option<Record>, StorageError> {
        let wanted = {
            let state = self.lock_if_usable()?;
            let slot = state.groups.get(&group).and_then(|group| group.slot(index));
            slot.map(|slot| PendingRead::new(index, slot))
        };
        let found = self.fetch(group, wanted.into_iter().collect()).await?;
        Ok(found.into_iter().next().flatten())
    }

    async fn fetch(
        &self,
        group: GroupId,
        mut wanted: Vec<PendingRead>,
    ) -> Result<Vec<Option<Record>>, StorageError> {
        let mut at = 0;
        while let Some(first) = wanted.get(at) {
            let Some(location) = first.location.filter(|_| first.bytes.is_none()) else {
                at += 1;
                continue;
            };
            let adjacent = adjacent_entries(wanted.get(at..).unwrap_or_default(), location);
            match self.read_adjacent(location.segment, &adjacent).await {
                Ok(Some(bodies)) => {
                    let is_damaged = bodies.first().is_none_or(Option::is_none);
                    for (wanted, body) in wanted.iter_mut().skip(at).zip(bodies) {
                        wanted.bytes = body;
                    }
                    // The record also looks damaged if its segment was retired and the file was reused during the read.
                    if is_damaged {
                        self.await_repair(group, &mut wanted, at, location).await?;
                    }
                }
                Ok(None) => self.refresh_locations(group, &mut wanted, at, location)?,
                Err(error @ StorageError::Io { .. }) => return Err(self.fail(error).await),
                Err(error) => return Err(error),
            }
        }
        let record = |wanted: PendingRead| {
            wanted.bytes.map(|bytes| Record { id: wanted.id, block: wanted.block, bytes })
        };
        Ok(wanted.into_iter().map(record).collect())
    }

    /// Reads nearby entries of one segment with a single read. The result has `None` for each damaged entry. Returns
    /// `Ok(None)` if the segment has been retired.
    pub(super) async fn read_adjacent(
        &self,
        segment: u64,
        adjacent: &[(u64, u32)],
    ) -> Result<Option<Vec<Option<Bytes>>>, StorageError> {
        let found = self.lock().segments.get(&segment).map(|segment| (segment.id, Arc::clone(&segment.file)));
        let Some((id, file)) = found else { return Ok(None) };
        let bodies = read_bodies(&file, id, adjacent).await?;
        // Copy each body, so that one small entry does not keep the whole read buffer allocated.
        let own = |body: Bytes| if adjacent.len() > 1 { Bytes::copy_from_slice(&body) } else { body };
        Ok(Some(bodies.into_iter().map(|found| found.map(|(_, body)| own(body))).collect()))
    }

    /// Looks up the locations of `wanted[at..]` again, because entries can be relocated during a read. An entry that no
    /// longer exists ends up with neither bytes nor a location, and is reported as missing.
    pub(super) fn refresh_locations(
        &self,
        group: GroupId,
        wanted: &mut [PendingRead],
        at: usize,
        old: Location,
    ) -> Result<(), StorageError> {
        let state = self.lock_if_usable()?;
        for wanted in wanted.iter_mut().skip(at).filter(|wanted| wanted.bytes.is_none()) {
            let location = current_location(&state, group, wanted);
            // An entry that still points into a retired segment has just been dropped.
            wanted.location = location
                .filter(|location| *location != old || state.segments.contains_key(&location.segment));
        }
        Ok(())
    }
}

/// Returns the current location of the entry, if it still exists.
fn current_location(state: &State, group: GroupId, wanted: &PendingRead) -> Option<Location> {
    let slot = state.groups.get(&group)?.slot(wanted.id.index)?;
    slot.location.filter(|_| slot.term == wanted.id.term)
}

/// Returns the offsets and lengths of the leading entries that are close enough together for a single read.
pub(super) fn adjacent_entries(wanted: &[PendingRead], first: Location) -> Vec<(u64, u32)> {
    let (mut adjacent, mut end) = (Vec::new(), first.offset);
    for wanted in wanted {
        let Some(location) = wanted.location.filter(|_| wanted.bytes.is_none()) else { break };
        let near =
            location.segment == first.segment && location.offset >= end && location.offset - end <= GAP_BYTES;
        if !near || (!adjacent.is_empty() && location.offset - first.offset > READ_BYTES) {
            break;
        }
        end = location.offset + super::record::record_size(wanted.len);
        adjacent.push((location.offset, wanted.len));
    }
    adjacent
}
