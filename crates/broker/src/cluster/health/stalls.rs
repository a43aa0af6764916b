//! Adds up the *stalls* of this node: the times in which its process or its disk stood still. As a leader, it makes all clients wait then.

use super::Symptoms;
use super::disk::SLOW_FACTOR;
use std::collections::VecDeque;
use std::time::Duration;

/// Healthy machines have shorter stalls.
const STALL_MIN: Duration = Duration::from_millis(150);

/// The checks of 15 s, and a tenth of that time.
const CHECKS: usize = 30;
const TOTAL_MIN: Duration = Duration::from_millis(1_500);

/// After a pause, the reports of the other nodes arrive within this many checks.
const RECENT_CHECKS: usize = 3;

/// The stalls that the last checks have found, newest first.
#[derive(Default)]
pub(super) struct Stalls(VecDeque<Duration>);

impl Stalls {
    pub(super) fn measure(&mut self, symptoms: &Symptoms) {
        // A sync also seems long if its task waits for a CPU.
        let is_busy = symptoms.task_delay > STALL_MIN / 4;
        let sync = Duration::from_micros(if is_busy { 0 } else { symptoms.storage.syncing_us });

        self.0.truncate(CHECKS - 1);
        self.0.push_front(
            Some(symptoms.pause.max(sync)).filter(|stall| *stall >= STALL_MIN).unwrap_or_default(),
        );
    }

    pub(super) fn total_us(&self) -> u64 {
        self.0.iter().sum::<Duration>().as_micros().try_into().unwrap_or(u64::MAX)
    }

    /// Whether the node stalls again and again, and for much longer than the others. One stall says nothing about the future.
    pub(super) fn is_stuttering(&self, others_us: Option<u64>) -> bool {
        let is_stall = |stall: &Duration| !stall.is_zero();

        self.0.iter().take(RECENT_CHECKS).any(is_stall)
            && self.0.iter().skip(RECENT_CHECKS + 1).any(is_stall)
            && Duration::from_micros(self.total_us()) >= TOTAL_MIN
            && others_us.is_some_and(|others_us| others_us < self.total_us() / SLOW_FACTOR)
    }
}
