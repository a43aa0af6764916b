//! Detection and repair of log entries that are damaged on disk.
//!
//! The log keeps the term, length and checksum of every entry in memory (in its [`Slot`]), so any replica that has the
//! same entry can supply the bytes. They are appended to the log again. Ordinary reads of a damaged entry wait until
//! then. The consensus crate lists the damaged entries and fetches their bytes.

use super::Log;

use super::group::Slot;
use super::read::PendingRead;
use super::record::{HEADER_LEN, Kind, Location};
use super::state::{Op, QueuedRecord, State};
use crate::disk::unreadable;
use crate::error::{Result, StorageError};
use bytes::Bytes;
use quorate_types::{GroupId, LogId, simulation};

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How often a read that waits for a repair checks its entry again. There is no notification if the entry is purged, or
/// when its rewrite from the cache completes.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// An entry of the log whose bytes on this disk are damaged or unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedEntry {
    /// The group.
    pub group: GroupId,
    /// The term and index of the entry.
    pub id: LogId,
    /// The CRC-32C of the original bytes.
    pub crc: u32,
    /// The length of the original bytes.
    pub len: u32,
}

/// The result of looking up an entry that another replica needs for a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundEntry {
    /// The bytes of the entry, with a matching checksum.
    Intact(Bytes),
    /// The entry was in this log, but this copy is damaged or deleted too.
    Damaged,
    /// The entry at this index, which may have been a different one, was purged after a snapshot.
    Purged,
    /// The entry was never in this log, or it was truncated because it was never committed.
    Absent,
}

impl State {
    /// Marks the record at `location` as damaged. Returns false if it was already marked or is not the current copy of
    /// the entry.
    pub(super) fn mark_damaged(&mut self, group: GroupId, index: u64, location: Location) -> bool {
        if self.slot_at(group, index, location).is_none() {
            return false;
        }
        self.update_segment(location.segment, |segment| segment.is_damaged = true);
        self.damaged.insert((group, index), location) != Some(location)
    }

    /// Returns the entry's slot if its current copy is at `location`.
    pub(super) fn slot_at(&mut self, group: GroupId, index: u64, location: Location) -> Option<&mut Slot> {
        self.groups.get_mut(&group)?.find(index, |slot| slot.location == Some(location))
    }

    /// Queues a new copy of the entry that is stored at `from`. Returns false if the entry is no longer stored there.
    pub(super) fn rewrite(&mut self, group: GroupId, id: LogId, from: Location, bytes: Bytes) -> bool {
        let Some(&mut Slot { has_block, append_id, .. }) = self.slot_at(group, id.index, from) else {
            return false;
        };
        let log_slot = self.groups.get(&group).and_then(|group| group.retained_slot(id.index));
        let is_in_log = log_slot.is_some_and(|slot| slot.location == Some(from));
        // A slot that is not in the log holds message payloads from a received snapshot that is not installed yet.
        let (kind, has_block) = if is_in_log { (Kind::Relocated, has_block) } else { (Kind::Received, true) };
        let mut record = QueuedRecord::new(kind, group, id, bytes);
        record.header.has_block = has_block;
        self.enqueue(Op::Record(QueuedRecord { old_location: Some(from), append_id, ..record }));
        true
    }
}

impl Log {
    /// Marks an entry as damaged and notifies watchers. If the entry is still cached, it is rewritten immediately.
    pub(super) fn report_damage(&self, group: GroupId, index: u64, location: Location) {
        let mut state = self.state.lock();
        if !state.mark_damaged(group, index, location) {
            return;
        }
        simulation::reached("damaged entry found");
        tracing::warn!(%group, index, segment = location.segment, offset = location.offset, "a log entry is damaged");
        let cached =
            state.slot_at(group, index, location).and_then(|slot| Some((slot.term, slot.bytes.clone()?)));
        if let Some((term, bytes)) = cached {
            state.rewrite(group, LogId { term, index }, location, bytes);
            self.wake_writer.notify_one();
        }
        drop(state);
        self.damage_changes.send_modify(|count| *count += 1);
    }

    /// Returns the entries that are damaged on this disk. A read of such an entry waits until [`Log::repair`] has
    /// repaired it or until the entry is no longer needed.
    pub fn damaged(&self) -> Vec<DamagedEntry> {
        let mut state = self.state.lock();
        let mut entries = Vec::new();
        for ((group, index), location) in std::mem::take(&mut state.damaged) {
            // Drop the mark if the entry has since been rewritten, truncated or purged.
            let Some(slot) = state.slot_at(group, index, location) else { continue };
            let id = LogId { term: slot.term, index };
            entries.push(DamagedEntry { group, id, crc: slot.crc, len: slot.len });
            state.damaged.insert((group, index), location);
        }

        let State { lost, damaged, .. } = &mut *state;
        lost.retain(|entry| damaged.contains_key(entry));
        entries
    }

    /// Returns a channel that changes whenever damage is found or [`Log::repair`] repairs an entry.
    pub fn watch_damage(&self) -> watch::Receiver<u64> {
        self.damage_changes.subscribe()
    }

    /// Rewrites a damaged entry with bytes from another replica. Durable on return. Returns false if the bytes do not
    /// match the entry's length and checksum, or if the entry is no longer needed.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn repair(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<bool> {
        if bytes.len() != entry.len as usize || crc32c::crc32c(&bytes) != entry.crc {
            return Ok(false);
        }
        let is_queued = self.replace(entry, bytes).await?;
        if is_queued {
            simulation::reached("damaged entry repaired");
            self.state.lock().counters.repaired_entries += 1;
            self.damage_changes.send_modify(|count| *count += 1);
        }
        Ok(is_queued)
    }

    /// Records that no replica can supply a damaged entry. Until it is repaired, reads of its messages fail with
    /// [`StorageError::Lost`] instead of waiting. Returns false if that was already recorded.
    pub fn mark_lost(&self, entry: &DamagedEntry) -> bool {
        let is_new = self.state.lock().lost.insert((entry.group, entry.id.index));
        if is_new {
            self.damage_changes.send_modify(|count| *count += 1);
        }
        is_new
    }

    /// Whether a damaged entry is [marked as lost](Self::mark_lost).
    pub fn is_lost(&self, entry: &DamagedEntry) -> bool {
        self.state.lock().lost.contains(&(entry.group, entry.id.index))
    }

    /// Waits until the entry at `index` is marked as lost, and returns the error for its reader.
    pub(super) async fn wait_until_lost(&self, group: GroupId, index: u64) -> StorageError {
        let mut changes = self.damage_changes.subscribe();
        // The log owns the sender, so the wait cannot fail.
        while !self.state.lock().lost.contains(&(group, index)) && changes.changed().await.is_ok() {}
        StorageError::Lost { group, index }
    }

    /// Returns the bytes of a damaged entry as they are on disk, with zeros for unreadable pages. Returns `None` if the
    /// entry is not marked as damaged, its segment is gone, or the read fails.
    pub async fn read_damaged(&self, entry: &DamagedEntry) -> Option<Bytes> {
        let location = *self.state.lock().damaged.get(&(entry.group, entry.id.index))?;
        let segment = self.open_segment(location.segment).await.ok()??;

        unreadable::read(&*segment.file, location.offset + HEADER_LEN as u64, entry.len as usize).await.ok()
    }

    /// Replaces a damaged entry with `bytes`, without checking that they are the original bytes. Durable on return.
    /// Returns false if the entry is no longer needed. Bytes that differ from the original are allowed only to recover
    /// a cluster in which no replica has the entry.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn replace(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<bool> {
        let is_queued = {
            let mut state = self.lock_if_usable()?;
            let location = state.damaged.get(&(entry.group, entry.id.index)).copied();
            location.is_some_and(|location| state.rewrite(entry.group, entry.id, location, bytes))
        };
        self.barrier().await?;
        Ok(is_queued)
    }

    /// Looks up an entry for another replica. Does not wait for a repair.
    pub(crate) async fn find(&self, entry: &DamagedEntry) -> Result<FoundEntry> {
        let index = entry.id.index;
        let pending_read = {
            let state = self.lock_if_usable()?;
            let Some(group) = state.groups.get(&entry.group) else { return Ok(FoundEntry::Absent) };
            let is_same = |slot: &&Slot| slot.term == entry.id.term && slot.crc == entry.crc;
            match group.retained_slot(index).filter(is_same) {
                Some(slot) => PendingRead::new(index, slot),
                None if group.metadata.purged.is_some_and(|purged| purged.index >= index) => {
                    return Ok(FoundEntry::Purged);
                }
                None => return Ok(FoundEntry::Absent),
            }
        };
        let record = self.try_read(entry.group, pending_read).await?;
        Ok(record.map_or(FoundEntry::Damaged, |record| FoundEntry::Intact(record.bytes)))
    }

    /// Reports the first entry of `reads` as damaged at `location`, and waits until it has been rewritten or is no
    /// longer needed.
    pub(super) async fn await_repair(
        &self,
        group: GroupId,
        reads: &mut [PendingRead],
        location: Location,
    ) -> Result<()> {
        let mut changes = self.damage_changes.subscribe();
        if let Some(read) = reads.first() {
            self.report_damage(group, read.id.index, location);
        }
        if simulation::bug_enabled("a damaged entry is skipped") {
            reads.iter_mut().for_each(|read| read.location = None);
            return Ok(());
        }
        loop {
            self.refresh_locations(group, reads, location)?;
            if reads.first().is_none_or(|read| read.location != Some(location)) {
                return Ok(());
            }
            // Look up the entry again after a notification or the timeout, whichever is first.
            drop(timeout(RECHECK_INTERVAL, changes.changed()).await);
        }
    }
}
