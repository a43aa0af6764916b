//! Compares the time of this node's syncs with that of the other nodes.

use quorate_storage::StorageStats;
use std::time::Duration;

/// A sync within this time is never slow.
const FAST_SYNC_US: u64 = 25_000;
/// A disk is slow if its syncs take this many times as long as on the other nodes.
pub(super) const SLOW_FACTOR: u64 = 4;
/// Slow measurements must outnumber fast ones by this many. Other disks that slow down at the same time
/// have reported it by then.
const SLOW_MEASUREMENTS: u32 = 4;
/// A slow disk hangs if one sync takes this long.
const HANGING_SYNC_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct DiskSpeed {
    last: StorageStats,
    /// The mean time of the syncs in the last measurement that had any.
    mean_us: u64,
    slow_measurements: u32,
}

impl DiskSpeed {
    /// `others_us` is the usual time on the other nodes. `task_delay` is how long a task now waits for a CPU, which the measured
    /// times include.
    pub(super) fn measure(&mut self, stats: &StorageStats, others_us: Option<u64>, task_delay: Duration) {
        let previous = std::mem::replace(&mut self.last, stats.clone());
        match (stats.sync_us - previous.sync_us).checked_div(stats.syncs - previous.syncs) {
            Some(mean_us) => self.mean_us = mean_us,
            None if stats.syncing_us <= FAST_SYNC_US => return,
            None => {}
        }

        let explained_us = self.sync_us() / SLOW_FACTOR;
        let is_slow = self.sync_us() > FAST_SYNC_US
            && others_us.is_some_and(|others_us| others_us < explained_us)
            && task_delay < Duration::from_micros(explained_us);
        self.slow_measurements =
            self.slow_measurements.saturating_add_signed(if is_slow { 1 } else { -1 }).min(SLOW_MEASUREMENTS);
    }

    pub(super) fn sync_us(&self) -> u64 {
        self.mean_us.max(self.last.syncing_us)
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.slow_measurements > 0
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_measurements >= SLOW_MEASUREMENTS
    }

    pub(super) fn hangs(&self) -> bool {
        self.is_slow() && self.last.syncing_us >= HANGING_SYNC_US
    }
}
