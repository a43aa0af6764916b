//! Entries whose bytes on disk are not what was written any more: found, reported, and written again.
//!
//! The log knows of each entry its id, length and checksum, so any replica that has the same entry can replace the bytes. Until then
//! reads of the entry wait.

use super::flipped_bit;
use super::group::{Group, Slot};
use super::read::{Wanted, run_from};
use super::record::{HEADER_LEN, Kind, Place};
use super::state::{Op, Queued, State};
use super::{Log, Record, Running};
use crate::disk::{DiskFile, unreadable};
use crate::error::StorageError;
use bytes::Bytes;
use quorate_types::probe;
use quorate_types::{GroupId, LogId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// An entry may also be purged while a read waits for its repair, which nobody reports.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Verification reads this much at a time, and pauses after each step: 4 MiB a second, which leaves a disk to others.
const STEP_BYTES: u64 = 1 << 20;
/// The state of the log is locked while so many entries are looked up.
const STEP_ENTRIES: usize = 4096;
const STEP_PAUSE: Duration = Duration::from_millis(250);

/// An entry of the log whose bytes on this disk are damaged or unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedEntry {
    /// The group.
    pub group: GroupId,
    /// The place of the entry in the group's log.
    pub id: LogId,
    /// CRC-32C of the bytes as they were written.
    pub crc: u32,
    /// Length of these bytes.
    pub len: u32,
}

/// What a log has of an entry that another replica looks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundEntry {
    /// The bytes, whose checksum is right.
    Whole(Bytes),
    /// The entry was in this log, but its bytes are damaged or deleted here, too.
    Damaged,
    /// The entry, or another one in its place, was purged after a snapshot.
    Purged,
    /// The entry is not in this log. It never was, or it was cut off because it had never been committed.
    Absent,
}

impl State {
    /// Notes that the record at `place` is not what was written. Returns false if that was known, or if nothing is read from there.
    pub(super) fn note_damage(&mut self, group: GroupId, index: u64, place: Place) -> bool {
        if self.lying_at(group, index, place).is_none() {
            return false;
        }
        if let Some(segment) = self.segments.get_mut(&place.segment) {
            segment.damaged = true;
        }
        self.damaged.insert((group, index), place) != Some(place)
    }

    /// The entry, if it is read from `place`.
    fn lying_at(&mut self, group: GroupId, index: u64, place: Place) -> Option<&mut Slot> {
        self.groups.get_mut(&group)?.find(index, |slot| slot.place == Some(place))
    }

    /// The damaged entries. Those that were written again, cut off or purged since are forgotten.
    fn damaged(&mut self) -> Vec<DamagedEntry> {
        let mut found = Vec::new();
        for ((group, index), place) in std::mem::take(&mut self.damaged) {
            let Some(slot) = self.lying_at(group, index, place) else { continue };
            let id = LogId { term: slot.term, index };
            found.push(DamagedEntry { group, id, crc: slot.crc, len: slot.len });
            self.damaged.insert((group, index), place);
        }
        found
    }

    /// Queues an entry that lies at `from` to be written once more, elsewhere. Returns false if it does not lie there any more.
    pub(super) fn rewrite(&mut self, group: GroupId, id: LogId, from: Place, bytes: Bytes) -> bool {
        let Some(found) = self.groups.get_mut(&group) else { return false };
        let lies_there = |slot: &&mut Slot| slot.place == Some(from);
        let in_log = found.slot_mut(id.index).filter(lies_there).map(|slot| (slot.block, slot.ticket));
        let (kind, (block, ticket)) = match in_log {
            Some(slot) => (Kind::Carry, slot),
            None => match found.received_mut(id.index).filter(lies_there) {
                Some(slot) => (Kind::Received, (true, slot.ticket)),
                None => return false,
            },
        };
        let record = Queued::new(kind, group, id, bytes);
        self.enqueue(Op::Record(Queued { block, from: Some(from), ticket, ..record }));
        true
    }
}

impl Log {
    /// Notes damage that was found. An entry that is still in memory is written again at once.
    pub(super) fn report_damage(&self, group: GroupId, index: u64, place: Place) {
        let mut state = self.lock();
        if !state.note_damage(group, index, place) {
            return;
        }
        probe::sometimes("damaged entry found");
        tracing::warn!(%group, index, segment = place.segment, offset = place.offset, "an entry of the log is damaged");
        let known =
            state.lying_at(group, index, place).and_then(|slot| Some((slot.term, slot.bytes.clone()?)));
        if let Some((term, bytes)) = known {
            state.rewrite(group, LogId { term, index }, place, bytes);
            self.wake_writer.notify_one();
        }
        drop(state);
        self.damage.send_modify(|count| *count += 1);
    }

    pub(crate) fn damaged(&self) -> Vec<DamagedEntry> {
        self.lock().damaged()
    }

    /// Writes a damaged entry once more. Durable on return. Returns false if `bytes` are not those of the entry, or if it is needed no
    /// more.
    pub(crate) async fn repair(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<bool, StorageError> {
        if bytes.len() != entry.len as usize || crc32c::crc32c(&bytes) != entry.crc {
            return Ok(false);
        }
        let queued = {
            let mut state = self.usable()?;
            let place = state.damaged.get(&(entry.group, entry.id.index)).copied();
            place.is_some_and(|place| state.rewrite(entry.group, entry.id, place, bytes))
        };
        self.barrier().await?;
        if queued {
            probe::sometimes("damaged entry repaired");
            self.counters.repaired.fetch_add(1, Ordering::Relaxed);
            self.damage.send_modify(|count| *count += 1);
        }
        Ok(queued)
    }

    /// The bytes of an entry of which only one bit has flipped. `None` if more is wrong.
    pub(crate) async fn corrected(&self, entry: &DamagedEntry) -> Option<Bytes> {
        let (file, offset) = self.body_of(entry)?;
        // An entry with an unreadable page has more damage than one bit.
        let remains = file.read_at(offset, entry.len as usize).await.ok()?;
        flipped_bit::correct(&remains, entry.crc).map(Bytes::from)
    }

    /// The bytes that the disk has in the place of a damaged entry, with zeros for unreadable pages. `None` if its file is missing.
    pub(crate) async fn remains(&self, entry: &DamagedEntry) -> Option<Bytes> {
        let (file, offset) = self.body_of(entry)?;
        unreadable::read(&*file, offset, entry.len as usize).await.ok()
    }

    /// The file and the offset of a damaged entry's bytes.
    fn body_of(&self, entry: &DamagedEntry) -> Option<(Arc<dyn DiskFile>, u64)> {
        let state = self.lock();
        let place = state.damaged.get(&(entry.group, entry.id.index))?;
        Some((Arc::clone(&state.segments.get(&place.segment)?.file), place.offset + HEADER_LEN as u64))
    }

    /// Writes other bytes in the place of a damaged entry.
    pub(crate) async fn replace(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<(), StorageError> {
        {
            let mut state = self.usable()?;
            let place = state.damaged.get(&(entry.group, entry.id.index)).copied();
            if let Some(place) = place {
                state.rewrite(entry.group, entry.id, place, bytes);
            }
        }
        self.barrier().await
    }

    /// What this log has of an entry. Does not wait for a repair.
    pub(crate) async fn find(&self, entry: &DamagedEntry) -> Result<FoundEntry, StorageError> {
        let index = entry.id.index;
        let wanted = {
            let state = self.usable()?;
            let Some(group) = state.groups.get(&entry.group) else { return Ok(FoundEntry::Absent) };
            let is_same = |slot: &&Slot| slot.term == entry.id.term && slot.crc == entry.crc;
            match group.slot(index).filter(is_same) {
                Some(slot) => Wanted::new(index, slot),
                None if group.mark.purged.is_some_and(|purged| purged.index >= index) => {
                    return Ok(FoundEntry::Purged);
                }
                None => return Ok(FoundEntry::Absent),
            }
        };
        let bytes = self.read_now(entry.group, &wanted).await?;
        Ok(bytes.map_or(FoundEntry::Damaged, FoundEntry::Whole))
    }

    /// An entry that Raft may read; `None` if there is none, or if it is damaged. Does not wait for a repair.
    pub(crate) async fn readable_entry(
        &self,
        group: GroupId,
        index: u64,
    ) -> Result<Option<Record>, StorageError> {
        let wanted = {
            let state = self.usable()?;
            let slot = state.groups.get(&group).and_then(|group| group.entry(index));
            slot.map(|slot| Wanted::new(index, slot))
        };
        let Some(wanted) = wanted else { return Ok(None) };
        let bytes = self.read_now(group, &wanted).await?;
        Ok(bytes.map(|bytes| Record { id: wanted.id, block: wanted.block, bytes }))
    }

    /// The bytes of an entry; `None` if they are damaged, or were moved a moment ago.
    async fn read_now(&self, group: GroupId, wanted: &Wanted) -> Result<Option<Bytes>, StorageError> {
        let Some(place) = wanted.place.filter(|_| wanted.bytes.is_none()) else {
            return Ok(wanted.bytes.clone());
        };
        let read = self.read_run(place.segment, &[(place.offset, wanted.len)]).await?;
        let bytes = read.and_then(|mut bodies| bodies.pop().flatten());
        if bytes.is_none() {
            self.report_damage(group, wanted.id.index, place);
        }
        Ok(bytes)
    }

    /// Waits until the entry `at`, whose record at `place` is not what was written, lies elsewhere or is needed no more.
    pub(super) async fn await_repair(
        &self,
        group: GroupId,
        wanted: &mut [Wanted],
        at: usize,
        place: Place,
    ) -> Result<(), StorageError> {
        let mut changes = self.damage.subscribe();
        if let Some(wanted) = wanted.get(at) {
            self.report_damage(group, wanted.id.index, place);
        }
        if probe::planted("a damaged entry is skipped") {
            wanted.iter_mut().skip(at).for_each(|wanted| wanted.place = None);
            return Ok(());
        }
        loop {
            self.find_again(group, wanted, at, place)?;
            if wanted.get(at).is_none_or(|wanted| wanted.place != Some(place)) {
                return Ok(());
            }
            // Either way the entry is looked up again.
            drop(timeout(LOOK_AGAIN, changes.changed()).await);
        }
    }

    /// Reads some entries of a group from `from` on, and reports those that are damaged. Returns the index of the next one; `None` when
    /// there is none.
    pub(crate) async fn verify_step(&self, group: GroupId, from: u64) -> Result<Option<u64>, StorageError> {
        let (mut wanted, mut bytes, mut next) = (Vec::new(), 0, None);
        {
            let state = self.usable()?;
            let slots = state.groups.get(&group).into_iter().flat_map(|group| group.slots_from(from));
            for (count, (index, slot)) in slots.enumerate() {
                if bytes >= STEP_BYTES || count == STEP_ENTRIES {
                    next = Some(index);
                    break;
                }
                // What is in memory is not read from the disk.
                if slot.bytes.is_none() && slot.place.is_some() {
                    bytes += u64::from(slot.len);
                    wanted.push(Wanted::new(index, slot));
                }
            }
        }
        let mut rest = wanted.as_slice();
        while let Some(place) = rest.first().and_then(|first| first.place) {
            let run = run_from(rest, place);
            let (now, later) = rest.split_at(run.len().max(1).min(rest.len()));
            rest = later;
            let Some(bodies) = self.read_run(place.segment, &run).await? else { continue };
            for (wanted, body) in now.iter().zip(bodies) {
                if let (None, Some(place)) = (body, wanted.place) {
                    self.report_damage(group, wanted.id.index, place);
                }
            }
        }
        self.counters.verified.fetch_add(bytes, Ordering::Relaxed);
        Ok(next)
    }
}

/// Reads everything that is needed of the log again and again, slowly, so that damage is found while other replicas can repair it.
pub(super) struct Verifier {
    log: Arc<Log>,
}

impl Verifier {
    pub(super) fn new(log: Arc<Log>) -> Self {
        Self { log }
    }

    /// Works until the log is closed or stops.
    pub(super) async fn run(self) {
        let _running = Running::new(&self.log);
        loop {
            let groups: Vec<GroupId> = self.log.lock().groups.keys().copied().collect();
            for group in groups {
                let mut from = Some(0);
                while let Some(index) = from {
                    from = match self.log.verify_step(group, index).await {
                        Ok(next) => next,
                        Err(StorageError::Stopped(_) | StorageError::Closed) => return,
                        Err(error) => {
                            self.log.fail(error).await;
                            return;
                        }
                    };
                    if self.pause(STEP_PAUSE).await {
                        return;
                    }
                }
            }
            if self.pause(self.log.options.verify_every).await {
                return;
            }
        }
    }

    /// Returns whether the log ended meanwhile.
    async fn pause(&self, pause: Duration) -> bool {
        drop(timeout(pause, self.log.wake_verifier.notified()).await);
        self.log.usable().is_err()
    }
}

impl Group {
    /// Everything that is needed of the log from `from` on, in order, apart from what was received and not installed.
    fn slots_from(&self, from: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let first = from.max(self.first());
        let recent = (first..self.next().unwrap_or(0)).filter_map(|index| Some((index, self.entry(index)?)));
        self.blocks_from(from).chain(recent)
    }
}
