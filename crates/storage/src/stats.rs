//! Storage statistics for the metrics page.

use std::time::Duration;

/// Upper bounds of the sync latency histogram, in microseconds. One additional bucket counts slower syncs.
pub const SYNC_BUCKETS_US: [u64; 12] =
    [100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 1_000_000];

/// The counters and gauges of the storage at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// Bytes of records in the log's segments, excluding pre-filled zeros.
    pub log_bytes: u64,
    /// Bytes of entries that are still needed, including their record headers.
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
    /// Bytes of records written to the log, excluding pre-filled zeros.
    pub written_bytes: u64,
    /// The part of `written_bytes` that rewrote existing entries, to free old segments or to repair damage.
    pub relocated_bytes: u64,
    /// Number of segments that were deleted or turned into spares.
    pub retired_segments: u64,
    /// Bytes of entries that were read to verify their checksums.
    pub verified_bytes: u64,
    /// Number of entries that are currently damaged on this disk.
    pub damaged_entries: u64,
    /// Number of damaged entries that no replica can supply.
    pub lost_entries: u64,
    /// Number of damaged entries that were repaired from another replica or by correcting a flipped bit. Repairs from
    /// the cache are not counted.
    pub repaired_entries: u64,
}

impl StorageStats {
    /// Counts a finished group commit.
    pub(crate) fn count_sync(&mut self, duration: Duration, bytes: u64) {
        let us = micros(duration);
        self.sync_buckets[SYNC_BUCKETS_US.partition_point(|bound| *bound < us)] += 1;
        self.syncs += 1;
        self.sync_us += us;
        self.written_bytes += bytes;
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
