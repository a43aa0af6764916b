//! Estimates the work of an operation in steps, the unit of [`quorate_types::Limits::steps_max`].
//!
//! A step is about the cost of matching one filter. The leader adds up the estimates to decide how many
//! operations fit into a log entry. `apply` also charges [`Machine::base_steps`] to each operation, so those
//! numbers decide refusals and must be the same on all replicas.

use super::Machine;
use crate::op::Op;
use crate::vhost::Estimate;

impl Machine {
    /// The number of leading operations that together take at most `steps_max` steps if they are applied now, but at
    /// least one. The leader uses it to size log entries, so that no entry keeps a replica busy for long.
    ///
    /// The messages are routed to refine the estimate only if the upper bound exceeds `steps_max`.
    pub fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize {
        let count = |estimate| {
            let mut steps_left = steps_max;
            let fits = |op: &&&Op| {
                let steps = self.estimate(op, estimate, steps_left.saturating_add(1));
                steps_left.checked_sub(steps).map(|remaining| steps_left = remaining).is_some()
            };
            ops.iter().take_while(fits).count()
        };
        if count(Estimate::UpperBound) == ops.len() { ops.len() } else { count(Estimate::Routed).max(1) }
    }

    /// The approximate number of steps that an operation takes if it is applied now, capped at the limit for one
    /// operation.
    pub fn steps_of(&self, op: &Op) -> u64 {
        self.estimate(op, Estimate::Routed, self.limits.steps_max.into())
    }

    fn estimate(&self, op: &Op, estimate: Estimate, steps_max: u64) -> u64 {
        self.vhost()
            .map_or(1, |vhost| vhost.estimate_steps(op, estimate, &self.limits, self.version(), steps_max))
    }

    /// The steps of an operation apart from its publishes and settlements.
    pub(super) fn base_steps(&self, op: &Op) -> u64 {
        self.vhost().map_or(1, |vhost| vhost.base_steps(op, &self.limits))
    }
}
