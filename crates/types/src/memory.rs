//! The interface through which a node reads its memory usage and limit.

/// Reports the memory of this process. Production asks the operating system; the simulator supplies its own values.
pub trait Memory: Send + Sync + 'static {
    /// Returns the current usage and limit.
    fn read(&self) -> MemoryUse;

    /// Asks the allocator to return freed memory to the operating system. Best effort; does not wait.
    fn release_unused(&self) {}
}

/// Memory usage and limit at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Resident set size of this process in bytes; 0 if unknown.
    pub used_bytes: u64,
    /// The lowest of the host's total memory and this process's cgroup limits, in bytes; 0 if unknown.
    pub limit_bytes: u64,
}
