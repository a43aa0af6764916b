//! The simulated memory usage of a node. Faults and scenarios set it; real allocations do not affect it.

use quorate_types::{Memory, MemoryUse};
use std::sync::atomic::{AtomicU64, Ordering};

/// The memory limit of each node.
pub(crate) const MEMORY_BYTES: u64 = 1 << 30;

/// One node's memory usage.
#[derive(Debug, Default)]
pub(crate) struct SimMemory {
    used_bytes: AtomicU64,
}

impl SimMemory {
    /// Sets the usage that the node reads from now on.
    pub(crate) fn set_used(&self, bytes: u64) {
        self.used_bytes.store(bytes, Ordering::Relaxed);
    }
}

impl Memory for SimMemory {
    fn read(&self) -> MemoryUse {
        MemoryUse { used_bytes: self.used_bytes.load(Ordering::Relaxed), limit_bytes: MEMORY_BYTES }
    }
}
