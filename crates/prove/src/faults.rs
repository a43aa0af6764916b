//! Generates the faults of a trial (one run of `quorate prove`) from a seed. The same seed always yields the same plan,
//! but `nemesis`, which injects the faults, redirects a fault to the previous victim if that node is not ready yet.

use quorate_types::SplitMix64;
use std::fmt;
use std::time::Duration;

/// One fault. Nodes are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Kill a node with SIGKILL, and restart it later.
    Kill {
        /// Index of the node.
        node: usize,
        /// Time until the restart.
        downtime: Duration,
    },
    /// Pause a node with SIGSTOP, and resume it later with SIGCONT.
    Pause {
        /// Index of the node.
        node: usize,
        /// Time until the node is resumed.
        duration: Duration,
    },
    /// Kill all nodes at once with SIGKILL. This is the closest that processes can get to a power cut.
    KillAll {
        /// Time until the restart.
        downtime: Duration,
    },
}

/// A fault and the delay before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    /// Time before the fault, counted from the end of the wait for recovery from the previous fault.
    pub(crate) delay: Duration,
    /// The fault to inject.
    pub(crate) fault: Fault,
}

/// An endless sequence of faults.
#[derive(Clone, Debug)]
pub(crate) struct FaultPlan {
    rng: SplitMix64,
    nodes: usize,
}

impl FaultPlan {
    /// Creates the plan for a seed and a cluster of `nodes` nodes.
    pub(crate) fn new(seed: u64, nodes: usize) -> Self {
        Self { rng: SplitMix64::new(seed), nodes: nodes.max(1) }
    }

    fn random_millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.rng.between(low, high))
    }
}

impl Iterator for FaultPlan {
    type Item = PlannedFault;

    fn next(&mut self) -> Option<PlannedFault> {
        let delay = self.random_millis(50, 400);
        let node = usize::try_from(self.rng.below(self.nodes as u64)).unwrap_or(0);
        let fault = match self.rng.below(100) {
            // After a short outage, the node restarts while the others may still be electing a leader. After a long
            // one, it has more of the log to catch up on.
            0..74 => Fault::Kill { node, downtime: self.random_millis(0, 500) },
            74..80 => Fault::Kill { node, downtime: self.random_millis(1_500, 3_000) },
            80..92 => Fault::Pause { node, duration: self.random_millis(300, 1_500) },
            // This is longer than an election timeout, so a paused leader is deposed by the time it resumes.
            92..96 => Fault::Pause { node, duration: self.random_millis(3_500, 5_000) },
            _ => Fault::KillAll { downtime: self.random_millis(0, 1_000) },
        };
        Some(PlannedFault { delay, fault })
    }
}

impl Fault {
    /// Returns the same fault for another node.
    pub(crate) fn with_node(self, node: usize) -> Self {
        match self {
            Self::Kill { downtime, .. } => Self::Kill { node, downtime },
            Self::Pause { duration, .. } => Self::Pause { node, duration },
            Self::KillAll { .. } => self,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill { node, downtime } => write!(f, "kill node {}, down for {downtime:?}", node + 1),
            Self::Pause { node, duration } => write!(f, "pause node {} for {duration:?}", node + 1),
            Self::KillAll { downtime } => write!(f, "kill all nodes, down for {downtime:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_the_plan() {
        let steps = |seed| FaultPlan::new(seed, 3).take(50).collect::<Vec<_>>();
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
    }

    #[test]
    fn plan_has_every_kind_of_fault_for_every_node_and_mostly_kills() {
        let steps: Vec<PlannedFault> = FaultPlan::new(1, 3).take(500).collect();
        for node in 0..3 {
            assert!(steps.iter().any(|s| matches!(s.fault, Fault::Kill { node: n, .. } if n == node)));
            assert!(steps.iter().any(|s| matches!(s.fault, Fault::Pause { node: n, .. } if n == node)));
        }
        let kills = steps.iter().filter(|s| matches!(s.fault, Fault::Kill { .. })).count();
        let all = steps.iter().filter(|s| matches!(s.fault, Fault::KillAll { .. })).count();
        assert!(kills > 350 && all > 5 && all < 50, "{kills} kills, {all} of all nodes");
    }
}
