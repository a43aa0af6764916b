//! The storage options and their defaults.

use std::time::Duration;

/// Sizes and intervals of the log. The defaults are for production; tests use smaller values.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// Length of a segment (one file of the log). Default 64 MiB. A record that is larger gets a longer segment.
    pub segment_bytes: u64,
    /// Size of the in-memory cache of the newest entries. Default 32 MiB. Entries that are not durable yet stay cached
    /// even above this size.
    pub cache_bytes: u64,
    /// Maximum size of one write to the log, unless a single record is larger. Default 8 MiB, so that the buffer stays
    /// small and the first of many queued appends does not have to wait for the last.
    pub write_bytes_max: usize,
    /// How far past its last record the active segment is pre-filled with zeros. Default 4 MiB. Overwriting disk blocks
    /// is 1.5 times as fast as growing a file.
    pub zero_ahead_bytes: u64,
    /// Pause between two verifications of the whole log. Default 1 hour.
    pub verify_every: Duration,
    /// Number of files of obsolete segments that are kept for reuse. Default 2. Further files are deleted.
    pub spare_segments: usize,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            cache_bytes: 32 << 20,
            write_bytes_max: 8 << 20,
            zero_ahead_bytes: 4 << 20,
            spare_segments: 2,
            verify_every: Duration::from_secs(3_600),
        }
    }
}

impl StorageOptions {
    /// Size of one write of zeros. It is small so that a commit never waits long for such a write.
    pub(crate) fn zero_step_bytes(&self) -> u64 {
        (self.zero_ahead_bytes / 4).clamp(4096, 1 << 20)
    }

    /// Size from which a write gains nothing from pre-filling. Growing the file costs little compared to such a write,
    /// and pre-filling would write every byte twice.
    pub(crate) fn large_write_bytes(&self) -> u64 {
        (self.zero_ahead_bytes / 64).max(4096)
    }
}
