//! A leader that alone is short of something, while nothing else is wrong: another node must lead soon.

use super::disk::ROOM_BYTES;
use crate::trace;
use crate::world::World;
use std::time::Duration;

/// Of the gigabyte that a node of the simulator has, four fifths are allowed.
const TOO_MUCH_MEMORY: u64 = 900 << 20;
/// Each call of a slow disk takes up to so long.
const SLOW: Duration = Duration::from_secs(3);

/// The minimum of free disk in runs with [`Burden::LowDisk`]. Half of it is enough for all writes until the leader has handed over.
pub(crate) const DISK_FREE_BYTES_MIN: u64 = 32 << 20;

/// What the leader is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Burden {
    /// It takes no publishes.
    Memory,
    /// Its disk is almost full, so it takes no publishes.
    LowDisk,
    /// Its disk takes long.
    SlowDisk,
}

/// Burdens a node, or takes the burden away.
pub(crate) fn burden(world: &World<'_>, at: usize, burden: Burden, on: bool) {
    let node = world.cluster.node(at);
    trace::line(format_args!("{} is burdened ({burden:?}): {on}", node.host));
    match burden {
        Burden::Memory => node.memory.set_used(if on { TOO_MUCH_MEMORY } else { 0 }),
        Burden::LowDisk if on => node.disk.set_capacity(node.disk.used_bytes() + DISK_FREE_BYTES_MIN / 2),
        Burden::LowDisk => node.disk.set_capacity(ROOM_BYTES),
        Burden::SlowDisk => node.disk.set_latency(if on { SLOW } else { Duration::ZERO }),
    }
}
