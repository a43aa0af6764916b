//! Sums over the counts of a [`v1::QueueHealth`].

use crate::v1;

impl v1::QueueHealth {
    /// Number of dead letters that wait for an operator.
    pub fn dead_letters(&self) -> u64 {
        self.kept_dead_letters + self.queued_dead_letters
    }
}
