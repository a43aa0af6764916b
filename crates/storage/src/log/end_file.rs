//! The file `log-end`, which records how much of the log must exist.
//!
//! The log alone cannot show that its end is missing: a shortened log looks intact, and damage to the last write looks
//! like a write that a crash interrupted. A node that overlooked such a loss would vote without entries that it has
//! acknowledged. So the end is also recorded in this second place (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018).
//!
//! The file holds a lower bound, which is correct whenever it reaches the disk. So a commit needs no second sync. The
//! file has three *slots*, each in its own page:
//!
//! - The writer updates the *live* slot after every commit, without a sync. This slot survives the end of the process.
//! - Two *synced* slots are written in turn, so that one bad sector leaves the other.
//!
//! Only a power cut together with damage to the writes of the last [`SYNC_DELAY`] remains undetected.

use super::Log;
use super::record::Location;
use super::segment::DIR;
use crate::disk::{DeferredWrite, Disk, DiskFile, unreadable};
use crate::envelope::{ENVELOPE_LEN, Encoder, Malformed, unseal};
use crate::error::{OpenError, Result, corrupt, io};
use crate::file;
use bytes::Bytes;
use quorate_types::simulation;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The path of the file in the data directory.
pub(crate) const END_FILE: &str = "log-end";

const VERSION: u8 = 1;

/// The longest time between a commit and the sync of a slot that covers it.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The distance between two slots. A bad sector makes a whole page unreadable.
pub(crate) const SLOT_BYTES: usize = unreadable::PAGE;
const SLOT_COUNT: usize = 3;
pub(crate) const FILE_BYTES: usize = SLOT_COUNT * SLOT_BYTES;
const LIVE_SLOT: usize = 2;

/// The length of an encoded [`LogExtent`], which has three numbers.
const ENCODED_BYTES: usize = ENVELOPE_LEN + 3 * size_of::<u64>();

/// The part of the log that must exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogExtent {
    /// All records before this location were durable.
    pub(crate) end: Location,
    /// Number of segments that were deleted on purpose. If more files are missing, entries were lost.
    pub(crate) retired_segments: u64,
}

impl LogExtent {
    /// Returns the extent of a log that has `segment_count` files and ends at `end`. Segments are numbered from 1.
    pub(super) fn of_files(end: Location, segment_count: usize) -> Self {
        Self { end, retired_segments: end.segment.saturating_sub(segment_count as u64) }
    }

    /// Reads the most demanding values of all intact slots. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// `StorageError::Corrupt` if the live slot is damaged.
    pub(crate) async fn read(disk: &dyn Disk) -> Result<Option<Self>> {
        let file = match disk.open(END_FILE, false).await {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io("opening", END_FILE)(error)),
        };
        // The live slot may be the only evidence of a loss, so a power cut must not remove it before the node is rebuilt.
        file.sync().await.map_err(io("syncing", END_FILE))?;

        let bytes = unreadable::read(&*file, 0, FILE_BYTES).await;
        let bytes = bytes.map_err(io("reading", END_FILE))?;

        let mut intact = Vec::new();
        for number in 0..SLOT_COUNT {
            let offset = number * SLOT_BYTES;

            match Self::decode(bytes.get(offset..).unwrap_or_default()) {
                Ok(extent) => intact.push(extent),
                Err(newer @ Malformed::Version(_)) => return Err(corrupt(END_FILE, 0, newer)),
                // A slot is smaller than a sector, so no power cut tears it. The same damage may have taken the newest
                // entries, which only this slot covers.
                Err(reason)
                    if number == LIVE_SLOT && !simulation::bug_enabled("ignore a damaged live slot") =>
                {
                    return Err(corrupt(END_FILE, offset as u64, reason));
                }
                Err(_) => {}
            }
        }

        let extent = intact.into_iter().reduce(|a, b| Self {
            end: a.end.max(b.end),
            retired_segments: a.retired_segments.max(b.retired_segments),
        });
        extent.map(Some).ok_or_else(|| corrupt(END_FILE, 0, Malformed::Checksum))
    }

    /// Returns the number of bytes of a segment that are known to have been durable.
    pub(super) fn durable_bytes(&self, segment: u64) -> u64 {
        if self.end.segment == segment { self.end.offset } else { 0 }
    }

    /// Checks that the log that was `found` has everything that this extent requires.
    pub(super) fn check(&self, found: &Self) -> Result<(), OpenError> {
        if self.end.offset > 0 && found.end < self.end {
            simulation::reached("lost end of the log detected");
            return Err(OpenError::LogLost { path: DIR, reason: "its newest segment is missing" });
        }
        if found.retired_segments > self.retired_segments {
            return Err(OpenError::LogLost { path: DIR, reason: "one of its segments is missing" });
        }
        Ok(())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let fields = Encoder::with_capacity(VERSION, ENCODED_BYTES - ENVELOPE_LEN);
        fields.u64(self.end.segment).u64(self.end.offset).u64(self.retired_segments).seal().into()
    }

    pub(crate) fn decode(slot: &[u8]) -> Result<Self, Malformed> {
        let mut fields = unseal(slot.get(..ENCODED_BYTES).ok_or(Malformed::Length)?, VERSION)?;
        let end = Location { segment: fields.u64()?, offset: fields.u64()? };
        Ok(Self { end, retired_segments: fields.u64()? })
    }
}

/// The open file.
pub(crate) struct EndFile {
    file: Arc<dyn DiskFile>,
    /// Locked during a sync.
    synced: Mutex<SyncedSlot>,
}

/// The slot that was synced last.
struct SyncedSlot {
    number: usize,
    extent: LogExtent,
}

impl EndFile {
    /// Atomically replaces the file with one that holds `extent`. Durable on return.
    pub(crate) async fn create(disk: &dyn Disk, extent: LogExtent) -> Result<Self> {
        let mut slot = extent.encode().to_vec();
        slot.resize(SLOT_BYTES, 0);
        file::replace(disk, END_FILE, slot.repeat(SLOT_COUNT).into()).await?;

        let file = disk.open(END_FILE, false).await.map_err(io("opening", END_FILE))?;
        Ok(Self { file, synced: Mutex::new(SyncedSlot { number: 0, extent }) })
    }

    /// Returns the write that records `end` in the live slot. It must run only after the log is durable up to `end`.
    pub(super) fn record(&self, end: Location) -> DeferredWrite {
        let extent = LogExtent { end, retired_segments: 0 };
        self.file.defer_write((LIVE_SLOT * SLOT_BYTES) as u64, extent.encode())
    }

    /// Records that the log is durable up to `end`. Durable on return.
    async fn sync(&self, end: Location) -> Result<()> {
        let mut synced = self.synced.lock().await;
        if synced.extent.end >= end {
            return Ok(());
        }
        let extent = LogExtent { end, ..synced.extent };
        self.write_next_slot(&mut synced, extent).await
    }

    /// Records that one more segment may be missing. Durable on return.
    pub(super) async fn allow_retirement(&self) -> Result<()> {
        let mut synced = self.synced.lock().await;
        let extent = LogExtent { retired_segments: synced.extent.retired_segments + 1, ..synced.extent };

        // Both slots, so that damage to one of them does not make the segment look lost.
        self.write_next_slot(&mut synced, extent).await?;
        self.write_next_slot(&mut synced, extent).await
    }

    async fn write_next_slot(&self, synced: &mut SyncedSlot, extent: LogExtent) -> Result<()> {
        let number = 1 - synced.number;
        let written = self.file.write_at((number * SLOT_BYTES) as u64, extent.encode()).await;
        written.map_err(io("writing", END_FILE))?;
        self.file.sync().await.map_err(io("syncing", END_FILE))?;

        *synced = SyncedSlot { number, extent };
        Ok(())
    }
}

impl Log {
    /// Makes the current end of the durable records survive a power cut.
    pub(crate) async fn sync_end(&self) -> Result<()> {
        let end = self.state.lock().durable_end;
        match self.end_file.get() {
            Some(end_file) => end_file.sync(end).await,
            None => Ok(()),
        }
    }
}

/// Syncs the file [`SYNC_DELAY`] after a commit, until the log is closed or stopped.
pub(super) async fn sync_periodically(log: Arc<Log>) -> Result<()> {
    loop {
        log.state.lock().check_usable()?;
        log.end_changed.notified().await;

        drop(timeout(SYNC_DELAY, log.stopping.notified()).await);
        log.state.lock().check_usable()?;
        log.sync_end().await?;
    }
}
