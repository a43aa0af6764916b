//! Notices that this node is short of CPU time, from how late its health checks run.

use super::Symptoms;
use std::time::Duration;

/// A check is late if its task or the whole process has waited this long for a CPU. An idle machine needs about a millisecond.
const LATE_MIN: Duration = Duration::from_millis(100);

/// The timers run late if this many of the checks of 8 s were late. One pause of the process makes up to two checks late.
const LATE_CHECKS_MIN: u32 = 3;

/// One bit for each of the last checks, which is set if the check was late.
#[derive(Default)]
pub(super) struct LateChecks(u16);

impl LateChecks {
    pub(super) fn measure(&mut self, symptoms: &Symptoms) {
        self.0 = self.0 << 1 | u16::from(symptoms.task_delay.max(symptoms.pause) >= LATE_MIN);
    }

    pub(super) fn are_frequent(&self) -> bool {
        self.0.count_ones() >= LATE_CHECKS_MIN
    }
}
