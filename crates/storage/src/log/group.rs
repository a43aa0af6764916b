//! The in-memory index of one group's log: the location of each entry, and the cached bytes of the newest entries.
//!
//! The *purge point* is the last entry that Raft has purged. An entry at or below it is retained only while
//! its block is live. Methods that remove entries return them as [`Released`]; their space is freed once the
//! removal is durable.

use super::record::{GroupMetadata, Location, record_size};
use bytes::Bytes;
use quorate_types::LogId;
use std::collections::{BTreeMap, VecDeque};

/// The index data of one entry. At least one of `bytes` (cached) and `location` (on disk) is set, except in
/// [`Slot::unknown`].
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) term: u64,
    pub(crate) len: u32,
    pub(crate) crc: u32,
    /// Whether the entry contains a block that has not been dropped.
    pub(crate) has_block: bool,
    pub(crate) location: Option<Location>,
    pub(crate) bytes: Option<Bytes>,
    /// Tells this append apart from others at the same index, which can be appended again after a truncation. 0 for an
    /// entry that was loaded at startup.
    pub(crate) append_id: u64,
}

impl Slot {
    /// Returns a placeholder for an entry of which only the index is known.
    pub(crate) fn unknown() -> Self {
        Self { term: 0, len: 0, crc: 0, has_block: true, location: None, bytes: None, append_id: 0 }
    }

    fn to_released(&self) -> ReleasedRecord {
        ReleasedRecord { location: self.location, len: self.len, append_id: self.append_id }
    }
}

/// A record that becomes garbage once the record that releases it is durable. It has no location if it is still queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReleasedRecord {
    pub(crate) location: Option<Location>,
    pub(crate) len: u32,
    pub(crate) append_id: u64,
}

pub(crate) type Released = Vec<ReleasedRecord>;

/// One group's log.
#[derive(Debug, Default)]
pub(crate) struct GroupLog {
    pub(crate) metadata: GroupMetadata,
    /// The unpurged entries: consecutive, and ending at `metadata.last`.
    entries: VecDeque<Slot>,
    /// Live blocks at or below the purge point.
    blocks: BTreeMap<u64, Slot>,
    /// Blocks that were received with a snapshot that is not installed yet.
    received: BTreeMap<u64, Slot>,
}

impl GroupLog {
    /// Returns the index of the first unpurged entry, or the next index if there is none.
    pub(crate) fn first_index(&self) -> u64 {
        self.metadata.last.map_or(0, |last| last.index + 1) - self.entries.len() as u64
    }

    /// Returns the index that the next entry must have, or `None` if the log is new and accepts any index.
    pub(crate) fn next_index(&self) -> Option<u64> {
        self.metadata.last.map(|last| last.index + 1)
    }

    pub(crate) fn push(&mut self, id: LogId, slot: Slot) {
        self.entries.push_back(slot);
        self.metadata.last = Some(id);
    }

    fn position_of(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.first_index())?).ok()?;
        (position < self.entries.len()).then_some(position)
    }

    /// Returns an unpurged entry.
    pub(crate) fn unpurged_slot(&self, index: u64) -> Option<&Slot> {
        self.entries.get(self.position_of(index)?)
    }

    /// Returns an unpurged entry, or a purged entry whose block is live.
    pub(crate) fn retained_slot(&self, index: u64) -> Option<&Slot> {
        self.unpurged_slot(index).or_else(|| self.blocks.get(&index))
    }

    /// Returns the slot at `index` that satisfies `predicate`. Searches the log first and then the received blocks.
    pub(crate) fn find(&mut self, index: u64, predicate: impl Fn(&Slot) -> bool) -> Option<&mut Slot> {
        let log_slot = match self.position_of(index) {
            Some(position) => self.entries.get_mut(position),
            None => self.blocks.get_mut(&index),
        };
        log_slot
            .filter(|slot| predicate(slot))
            .or_else(|| self.received.get_mut(&index).filter(|slot| predicate(slot)))
    }

    /// Returns the ID at `index` if that is an unpurged entry or the purge point.
    fn id_at(&self, index: u64) -> Option<LogId> {
        match self.metadata.purged {
            Some(purged) if purged.index == index => Some(purged),
            _ => self.unpurged_slot(index).map(|slot| LogId { term: slot.term, index }),
        }
    }

    /// Removes the entries after `last`, or all unpurged entries if `last` is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<u64>) -> Released {
        let keep_count = last.map_or(0, |last| last + 1).saturating_sub(self.first_index());
        let keep_count = usize::try_from(keep_count).unwrap_or(usize::MAX);
        if keep_count >= self.entries.len() {
            return Released::new();
        }
        self.metadata.last = match keep_count {
            0 => self.metadata.purged,
            _ => last.and_then(|last| self.id_at(last)),
        };
        self.entries.split_off(keep_count).iter().map(Slot::to_released).collect()
    }

    /// Purges the entries up to and including `upto`. Entries with a live block are retained.
    pub(crate) fn purge(&mut self, upto: LogId) -> Released {
        let mut released = Released::new();
        for index in self.first_index()..=upto.index {
            let Some(slot) = self.entries.pop_front() else { break };
            if slot.has_block {
                self.blocks.insert(index, slot);
            } else {
                released.push(slot.to_released());
            }
        }
        self.metadata.purged = Some(upto);
        if self.metadata.last.is_none_or(|last| last.index < upto.index) {
            self.metadata.last = Some(upto);
        }
        released
    }

    /// Adds a block that was received with a snapshot.
    pub(crate) fn receive(&mut self, index: u64, slot: Slot) -> Released {
        self.received.insert(index, slot).iter().map(Slot::to_released).collect()
    }

    /// Returns the first index in `live` that is neither in the log nor among the received blocks.
    pub(crate) fn first_missing_block(&self, live: &[u64]) -> Option<u64> {
        live.iter()
            .copied()
            .find(|index| self.retained_slot(*index).is_none() && !self.received.contains_key(index))
    }

    /// Installs a snapshot: purges up to `last` and retains exactly the blocks in `live`, which must be sorted. Entries
    /// after `last` remain only if the log agrees with the snapshot at `last`. Received blocks after `last` remain,
    /// because the next transfer may have started during this install.
    pub(crate) fn install(&mut self, last: LogId, live: &[u64]) -> Released {
        let mut released = Released::new();
        if self.id_at(last.index) != Some(last) {
            // The log conflicts with the snapshot or ends before it.
            released.extend(self.truncate_conflict(last));
        }
        released.extend(self.purge(last));
        // Received blocks after `last` belong to a later snapshot.
        let later_blocks = self.received.split_off(&last.index.saturating_add(1));
        for (index, slot) in std::mem::replace(&mut self.received, later_blocks) {
            let old_slot = if live.binary_search(&index).is_ok() {
                self.blocks.insert(index, Slot { has_block: true, ..slot })
            } else {
                Some(slot)
            };
            released.extend(old_slot.iter().map(Slot::to_released));
        }
        let dropped_blocks = self.blocks.extract_if(.., |index, _| live.binary_search(index).is_err());
        released.extend(dropped_blocks.map(|(_, slot)| slot.to_released()));
        released
    }

    /// Removes the entries after `last`, which may come from another leader. The purge that follows removes the earlier
    /// entries that have no block. Earlier blocks were compared by checksum before the transfer.
    fn truncate_conflict(&mut self, last: LogId) -> Released {
        let released = self.truncate_after(Some(last.index));
        if self.metadata.last.is_some_and(|end| end.index == last.index) {
            // The last entry has the snapshot's index but another term. The snapshot's ID wins.
            self.metadata.last = Some(last);
        }
        released
    }

    /// Drops the blocks of the given entries, which the state machine no longer needs.
    pub(crate) fn drop_blocks(&mut self, dropped: &[u64]) -> Released {
        let mut released = Released::new();
        for index in dropped {
            if let Some(position) = self.position_of(*index) {
                self.entries[position].has_block = false;
            } else if let Some(slot) = self.blocks.remove(index) {
                released.push(slot.to_released());
            }
        }
        released
    }

    /// Releases the received blocks up to `index`. The group has reached `index` through its log, so the log has every
    /// such block that a later snapshot can refer to. Blocks that are still queued for writing are retained.
    pub(crate) fn release_received(&mut self, index: u64) -> Released {
        let written_blocks = self.received.extract_if(..=index, |_, slot| slot.location.is_some());
        written_blocks.map(|(_, slot)| slot.to_released()).collect()
    }

    /// Returns the live blocks and unpurged entries in order, starting at index `from`. Excludes received blocks that
    /// are not installed.
    pub(crate) fn slots_from(&self, from: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let unpurged = from.max(self.first_index())..self.next_index().unwrap_or(0);
        self.blocks_from(from).chain(unpurged.filter_map(|index| Some((index, self.unpurged_slot(index)?))))
    }

    /// Returns the live blocks, purged or not, after `from` (from the start if `None`) and up to `to`, in order.
    pub(crate) fn blocks_between(&self, from: Option<u64>, to: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let slots = self.slots_from(from.map_or(0, |from| from + 1));
        slots.take_while(move |(index, _)| *index <= to).filter(|(_, slot)| slot.has_block)
    }

    /// Returns the last ID of each term among the entries in `from..=to`. The result is empty if `from` is purged.
    pub(crate) fn last_of_terms(&self, from: u64, to: u64) -> Vec<LogId> {
        let mut last_ids: Vec<LogId> = Vec::new();
        for (index, slot) in (from..=to).map_while(|index| Some((index, self.unpurged_slot(index)?))) {
            let id = LogId { term: slot.term, index };
            match last_ids.last_mut().filter(|last| last.term == id.term) {
                Some(last) => *last = id,
                None => last_ids.push(id),
            }
        }
        last_ids
    }

    /// Returns the live blocks at or below the purge point, starting at index `from`.
    pub(crate) fn blocks_from(&self, from: u64) -> impl Iterator<Item = (u64, &Slot)> {
        self.blocks.range(from..).map(|(index, slot)| (*index, slot))
    }

    pub(crate) fn received(&self) -> impl Iterator<Item = (u64, &Slot)> {
        self.received.iter().map(|(index, slot)| (*index, slot))
    }

    /// Releases every record, for a group that is being removed.
    pub(crate) fn release_all(&self) -> Released {
        self.all_slots().map(Slot::to_released).collect()
    }

    /// Returns all slots: unpurged entries, live blocks and received blocks.
    pub(crate) fn all_slots(&self) -> impl Iterator<Item = &Slot> {
        self.entries.iter().chain(self.blocks.values()).chain(self.received.values())
    }

    /// Returns the total size in bytes of the unpurged entries after `index`.
    pub(crate) fn bytes_since(&self, index: u64) -> u64 {
        let skip = usize::try_from((index + 1).saturating_sub(self.first_index())).unwrap_or(usize::MAX);
        self.entries.iter().skip(skip).map(|slot| u64::from(slot.len)).sum()
    }

    /// Returns the size on disk of the unpurged entries that have no live block.
    pub(crate) fn purgeable_bytes(&self) -> u64 {
        self.entries.iter().filter(|slot| !slot.has_block).map(|slot| record_size(slot.len)).sum()
    }

    /// Builds the index from the result of a replay.
    ///
    /// # Errors
    /// A description of the problem if the entries after the purge point are incomplete, or do not end with
    /// `metadata.last`.
    pub(crate) fn from_replay(
        metadata: GroupMetadata,
        mut entries: BTreeMap<u64, Slot>,
        received: BTreeMap<u64, Slot>,
    ) -> Result<Self, &'static str> {
        let mut group = Self { metadata, received, ..Self::default() };
        let Some(last) = group.metadata.last else { return Ok(group) };
        drop(entries.split_off(&last.index.saturating_add(1)));
        let unpurged = match group.metadata.purged {
            Some(purged) => entries.split_off(&(purged.index + 1)),
            None => std::mem::take(&mut entries),
        };
        group.blocks = entries.into_iter().filter(|(_, slot)| slot.has_block).collect();
        let first = group.metadata.purged.map(|purged| purged.index + 1).or(unpurged.keys().next().copied());
        if unpurged.len() as u64 != (last.index + 1).saturating_sub(first.unwrap_or(last.index + 1)) {
            return Err("unpurged entries are missing from the log");
        }
        if unpurged.last_key_value().is_some_and(|(_, slot)| slot.term != last.term) {
            return Err("the last entry does not have the recorded term");
        }
        group.entries = unpurged.into_values().collect();
        Ok(group)
    }
}
