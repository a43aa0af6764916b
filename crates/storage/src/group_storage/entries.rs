//! A group's Raft log and vote.
//!
//! A purged entry stays readable while its block is live.

use super::GroupStorage;
use crate::envelope::Malformed;
use crate::error::{Result, StorageError, check_len, corrupt};
use crate::log::record::{BODY_BYTES_MAX, Kind};
use crate::log::{self, DurableCallback, GroupLog, QueuedRecord, Record};
use bytes::Bytes;
use quorate_types::{LogId, simulation};
use std::ops::Range;

impl GroupStorage {
    /// Appends entries, which must directly follow the last entry. They are readable on return. The writer task calls
    /// `done` when they and all records queued before them are durable.
    ///
    /// Call [`GroupStorage::wait_for_room`] first, which limits the write queue.
    ///
    /// # Errors
    /// A refusal if an entry has the wrong index or is too large. In that case nothing is appended and `done` is not
    /// called.
    pub fn append(&self, records: Vec<Record>, done: DurableCallback) -> Result<()> {
        self.shared.log.append(self.id, records, done)
    }

    /// Waits while the write queue of all groups is full.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn wait_for_room(&self) -> Result<()> {
        self.shared.log.wait_for_room().await
    }

    /// Replaces the group's vote. Durable on return, and ordered with the appends.
    ///
    /// # Errors
    /// A refusal if the vote is too large. All other errors are fatal.
    pub async fn save_vote(&self, vote: Vec<u8>) -> Result<()> {
        check_len(self.id, "a vote", vote.len(), BODY_BYTES_MAX)?;
        let saved = self.shared.log.change(|state| {
            state.groups.entry(self.id).or_default().metadata.vote = Some(vote.clone());
            let record = QueuedRecord::new(Kind::Vote, self.id, LogId::default(), vote.into());
            (!simulation::bug_enabled("forget the vote")).then_some(record)
        });
        saved.await?;

        // Even after a power cut and damage, the node must notice that it has lost this vote.
        self.shared.stop_if_fatal(self.shared.log.sync_end().await).await
    }

    /// Returns the latest vote. Falls back to the vote of an earlier replica of this group that was removed from this
    /// disk.
    pub fn vote(&self) -> Option<Vec<u8>> {
        let current_vote = self.inspect(|group| group.metadata.vote.clone()).flatten();
        current_vote.or_else(|| self.shared.departed_groups.lock().get(&self.id)?.vote.clone())
    }

    /// Returns the last log ID of an earlier replica of this group on this disk, as long as the current log has not
    /// reached it. Until then, the replica must neither stand for election nor vote for a candidate whose log is older
    /// than this ID. Entries may have been committed because this disk stored them (Raft §5.4.1). A recovery also
    /// [sets this ID](crate::Storage::set_catch_up_targets).
    pub fn catch_up_target(&self) -> Option<LogId> {
        self.shared.catch_up_target(self.id)
    }

    /// Returns the ID of the last entry, or the purge point if no entry follows it.
    pub fn last(&self) -> Option<LogId> {
        self.inspect(|group| group.metadata.last).flatten()
    }

    /// Returns the purge point: the ID of the last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.inspect(|group| group.metadata.purged).flatten()
    }

    /// Returns the index of the first unpurged entry, or the next index if the log is empty.
    pub fn first(&self) -> u64 {
        self.inspect(GroupLog::first_index).unwrap_or(0)
    }

    /// Returns the last ID of each term among the unpurged entries in `from..=to`, or nothing if `from` is purged. Does
    /// not read from disk.
    pub fn last_of_terms(&self, from: u64, to: u64) -> Vec<LogId> {
        self.inspect(|group| group.last_of_terms(from, to)).unwrap_or_default()
    }

    /// Returns the term of the entry at `index`, or `None` if the log no longer has it. Does not read from disk.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.inspect(|group| Some(group.retained_slot(index)?.term)).flatten()
    }

    /// Returns the total size in bytes of the entries after `index`.
    pub fn log_bytes_since(&self, index: u64) -> u64 {
        self.inspect(|group| group.bytes_since(index)).unwrap_or(0)
    }

    /// Returns the bytes that a purge of the whole log would free. Visits every unpurged entry.
    pub fn purgeable_bytes(&self) -> u64 {
        self.inspect(GroupLog::purgeable_bytes).unwrap_or(0)
    }

    /// Stops the storage because the state machine needs a block that is not in the log, and returns the fatal error. The
    /// next start treats the data directory as damaged.
    pub async fn report_missing_block(&self, index: u64) -> StorageError {
        tracing::error!(group = %self.id, index, "the messages of a log entry are missing from this disk");
        self.shared.log.fail(corrupt(log::DIR, 0, Malformed::MissingBlock)).await
    }

    /// Removes the entries after `last`, or all unpurged entries if `last` is `None`. Does nothing if `last` is at or
    /// beyond the end of the log. Durable on return.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn truncate_after(&self, last: Option<u64>) -> Result<()> {
        let truncate = |group: &mut GroupLog| {
            let previous_last = group.metadata.last;
            let released = group.truncate_after(last);
            (group.metadata.last != previous_last).then_some(released)
        };
        self.shared.log.change_group(Kind::Truncate, self.id, truncate).await
    }

    /// Purges the entries up to and including `upto`. Live blocks stay readable through [`GroupStorage::entry`].
    /// Durable on return. Call this only after a snapshot that covers the entries is durable.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn purge(&self, upto: LogId) -> Result<()> {
        let purge = |group: &mut GroupLog| {
            let is_newer = group.metadata.purged.is_none_or(|purged| purged.index < upto.index);
            is_newer.then(|| group.purge(upto))
        };
        self.shared.log.change_group(Kind::Purge, self.id, purge).await
    }

    /// Reads consecutive unpurged entries in `from..to_exclusive`, up to a total of `bytes_max` bytes. If the first
    /// entry exists, it is returned even if it is larger than that. Waits for the repair of damaged entries.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn read(&self, from: u64, to_exclusive: u64, bytes_max: usize) -> Result<Vec<Record>> {
        self.shared.log.read(self.id, from, to_exclusive, bytes_max).await
    }

    /// Reads the bytes of an entry. This also works for a purged entry whose block is live. Waits for a repair if the
    /// entry is damaged.
    ///
    /// # Errors
    /// [`StorageError::Lost`](crate::StorageError::Lost) if no replica can repair the entry. All other errors are fatal.
    pub async fn entry(&self, index: u64) -> Result<Option<Bytes>> {
        Ok(self.entry_record(index).await?.map(|record| record.bytes))
    }

    /// Like [`GroupStorage::entry`], but also returns the entry's ID.
    ///
    /// # Errors
    /// As [`GroupStorage::entry`].
    pub async fn entry_record(&self, index: u64) -> Result<Option<Record>> {
        self.shared.log.retained_entry(self.id, index).await
    }

    /// Like [`GroupStorage::entry`], but returns `None` instead of reading from disk.
    pub fn cached_entry(&self, index: u64) -> Option<Bytes> {
        self.shared.log.cached_entry(self.id, index)
    }

    /// The size of the bytes that [`GroupStorage::entry`] would return. Does not read from disk.
    pub fn entry_len(&self, index: u64) -> Option<usize> {
        self.shared.log.entry_len(self.id, index)
    }

    /// Reads ranges of an entry's bytes from disk. The log has only a checksum of the whole entry, so the caller must verify them.
    ///
    /// Returns `None` after any failure. The caller should then use [`GroupStorage::entry`], which reports and repairs damage.
    pub async fn unverified_parts(&self, index: u64, ranges: &[Range<usize>]) -> Option<Vec<Bytes>> {
        self.shared.log.unverified_parts(self.id, index, ranges).await
    }

    /// Reads one unpurged entry without waiting for a repair. Returns `None` if the entry does not exist, is damaged,
    /// or was moved to another segment during the read.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn readable_entry(&self, index: u64) -> Result<Option<Record>> {
        self.shared.log.readable_entry(self.id, index).await
    }

    /// Verifies the checksums of the entries after `index`, or of the whole log if `index` is `None`. Skips entries
    /// that are cached in memory. Damaged entries are then listed by [`Log::damaged`](crate::Log::damaged).
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn verify_after(&self, index: Option<u64>) -> Result<()> {
        let mut from = Some(index.map_or(0, |index| index + 1));
        while let Some(index) = from {
            from = self.shared.log.verify_step(self.id, index).await?;
        }
        Ok(())
    }
}
