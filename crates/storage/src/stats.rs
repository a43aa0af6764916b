//! Storage statistics for the metrics page.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Upper bounds of the sync latency histogram, in microseconds. One additional bucket counts slower syncs.
pub const SYNC_BUCKETS_US: [u64; 12] =
    [100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 1_000_000];

/// The counters and gauges of the storage at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// Bytes of records in the log's segments, excluding pre-filled zeros.
    pub log_bytes: u64,
    /// Bytes of log records that are still needed.
    pub live_bytes: u64,
    /// Number of segments in use.
    pub segments: u64,
    /// Number of files of obsolete segments that are kept for reuse.
    pub spare_segments: u64,
    /// Bytes of entries in the in-memory cache.
    pub cache_bytes: u64,
    /// Bytes waiting to be written.
    pub queued_bytes: u64,
    /// Number of group commits. A group commit is one write of queued records followed by one sync.
    pub syncs: u64,
    /// Total duration of all group commits, in microseconds.
    pub sync_us: u64,
    /// Elapsed time of the group commit in progress, in microseconds, or 0 if none is in progress.
    pub syncing_us: u64,
    /// Number of group commits in each bucket of [`SYNC_BUCKETS_US`]. The counts are not cumulative.
    pub sync_buckets: [u64; 13],
    /// Bytes written to the log.
    pub written_bytes: u64,
    /// The part of `written_bytes` that was copied from old segments to free them.
    pub relocated_bytes: u64,
    /// Number of segments that were deleted or turned into spares.
    pub retired_segments: u64,
    /// Bytes of entries that were read to verify their checksums.
    pub verified_bytes: u64,
    /// Number of entries that are currently damaged on this disk.
    pub damaged_entries: u64,
    /// Number of damaged entries that were repaired.
    pub repaired_entries: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    syncs: AtomicU64,
    sync_us: AtomicU64,
    /// The start time of the group commit in progress.
    sync_start: Mutex<Option<Instant>>,
    buckets: [AtomicU64; 13],
    pub(crate) written_bytes: AtomicU64,
    pub(crate) relocated_bytes: AtomicU64,
    pub(crate) retired_segments: AtomicU64,
    pub(crate) verified_bytes: AtomicU64,
    pub(crate) repaired_entries: AtomicU64,
}

impl Counters {
    pub(crate) fn begin_sync(&self, now: Instant) {
        *self.sync_start.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
    }

    pub(crate) fn finish_sync(&self, duration: Duration, bytes: u64) {
        *self.sync_start.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let us = micros(duration);
        let bucket = SYNC_BUCKETS_US.iter().position(|bound| us <= *bound).unwrap_or(SYNC_BUCKETS_US.len());
        if let Some(bucket) = self.buckets.get(bucket) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_us.fetch_add(us, Ordering::Relaxed);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns `stats` with the current values of the counters filled in.
    pub(crate) fn read(&self, stats: StorageStats) -> StorageStats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let sync_start = *self.sync_start.lock().unwrap_or_else(PoisonError::into_inner);
        StorageStats {
            syncing_us: sync_start.map_or(0, |began| micros(began.elapsed())),
            syncs: load(&self.syncs),
            sync_us: load(&self.sync_us),
            sync_buckets: std::array::from_fn(|at| self.buckets.get(at).map_or(0, load)),
            written_bytes: load(&self.written_bytes),
            relocated_bytes: load(&self.relocated_bytes),
            retired_segments: load(&self.retired_segments),
            verified_bytes: load(&self.verified_bytes),
            repaired_entries: load(&self.repaired_entries),
            ..stats
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
