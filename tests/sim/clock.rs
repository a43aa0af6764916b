//! The simulated wall clock of a node: simulated time plus an offset and a drift, which faults change.

use crate::determinism::{EPOCH_MS, elapsed};
use quorate_types::{Clock, Millis};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// One node's wall clock.
#[derive(Debug, Default)]
pub(crate) struct SimClock {
    offset_ms: AtomicI64,
    /// How much too fast the clock runs, in parts per million. Negative if it runs slow.
    drift_ppm: AtomicI64,
}

impl SimClock {
    pub(crate) fn set_drift(&self, ppm: i64) {
        self.drift_ppm.store(ppm, Ordering::Relaxed);
    }

    /// Moves the clock forward by `ms` milliseconds, or back if `ms` is negative.
    pub(crate) fn jump(&self, ms: i64) {
        self.offset_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// How far jumps have put this clock ahead of the simulated time.
    pub(crate) fn lead(&self) -> Duration {
        Duration::from_millis(self.offset_ms.load(Ordering::Relaxed).try_into().unwrap_or(0))
    }

    /// Gives this clock the time and the speed of another one.
    pub(crate) fn synchronize_with(&self, other: &Self) {
        self.offset_ms.store(other.offset_ms.load(Ordering::Relaxed), Ordering::Relaxed);
        self.drift_ppm.store(other.drift_ppm.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Millis {
        let elapsed = i64::try_from(elapsed().as_millis()).unwrap_or(i64::MAX);
        let drift = elapsed.saturating_mul(self.drift_ppm.load(Ordering::Relaxed)) / 1_000_000;
        let since_epoch_ms = elapsed + drift + self.offset_ms.load(Ordering::Relaxed);
        Millis::new(EPOCH_MS.saturating_add_signed(since_epoch_ms))
    }
}
