//! Resource shortages that affect only the leader of a virtual host.
//!
//! A shortage is injected after all other faults have ended. Another node must then take over leadership.

use super::disk::CAPACITY_BYTES;
use crate::trace;
use crate::world::World;
use std::time::Duration;

/// Above the limit of a simulated node, which is 80% of its 1 GiB.
const TOO_MUCH_MEMORY: u64 = 900 << 20;
/// Maximum latency of each operation of a slow disk.
const SLOW_DISK_LATENCY: Duration = Duration::from_secs(3);

/// The free-space threshold in runs with [`Shortage::LowDisk`]. Half of it is enough for all writes until the leader
/// has transferred leadership.
pub(crate) const DISK_FREE_BYTES_MIN: u64 = 32 << 20;

/// The resource that the leader is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// Memory use is above the limit, so the node refuses publishes.
    Memory,
    /// The disk is almost full, so the node refuses publishes.
    LowDisk,
    /// Disk operations take seconds.
    SlowDisk,
}

/// Starts or ends a shortage on a node.
pub(crate) fn set_shortage(world: &World<'_>, node_index: usize, shortage: Shortage, on: bool) {
    let node = world.cluster.node(node_index);
    trace::line(format_args!("{}: shortage {shortage:?} active: {on}", node.host));
    match shortage {
        Shortage::Memory => node.memory.set_used(if on { TOO_MUCH_MEMORY } else { 0 }),
        Shortage::LowDisk if on => node.disk.set_capacity(node.disk.used_bytes() + DISK_FREE_BYTES_MIN / 2),
        Shortage::LowDisk => node.disk.set_capacity(CAPACITY_BYTES),
        Shortage::SlowDisk => node.disk.set_latency(if on { SLOW_DISK_LATENCY } else { Duration::ZERO }),
    }
}
