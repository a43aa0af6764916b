//! Disk faults that leave stored data intact: slow, stalled or full disks, and failed writes.

use super::{FaultKind, Undo};
use crate::rng::Rng;
use crate::trace;
use crate::world::World;
use std::time::Duration;

/// Disk capacity outside of full-disk faults: effectively unlimited.
pub(super) const CAPACITY_BYTES: u64 = 1 << 40;

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let node_index = rng.pick(&world.running_nodes())?;
    let duration = rng.ms(200, 4_000);
    let node = world.cluster.node(node_index);
    let host = &node.host;
    match kind {
        FaultKind::SlowDisk => {
            let latency_max = rng.ms(5, 200);
            let description = format!("{host}: up to {latency_max:?} per operation, for {duration:?}");
            set_latency(world, node_index, latency_max);
            world.undo_after(duration, Undo::EndSlowDisk(node_index));
            Some(description)
        }
        FaultKind::StalledDisk => {
            node.disk.stall(true);
            let description = format!("{host} for {duration:?}");
            world.undo_after(duration, Undo::Unstall(node_index));
            Some(description)
        }
        FaultKind::FailedSync => {
            let description = format!("one of the next syncs on {host} fails");
            node.may_fail.set(true);
            node.disk.fail_sync_after(rng.below(5));
            Some(description)
        }
        FaultKind::FullDisk => {
            node.disk_full.set(true);
            let free_bytes = rng.between(0, 100) << 10;
            node.disk.set_capacity(node.disk.used_bytes() + free_bytes);
            let description = format!("{host} has {free_bytes} bytes left for {duration:?}");
            world.undo_after(duration, Undo::EndFullDisk(node_index));
            Some(description)
        }
        _ => {
            node.may_fail.set(true);
            let applies = rng.below(4);
            node.store.fail_apply_after(applies);
            Some(format!("the row store of {host} fails after {applies} more batches"))
        }
    }
}

pub(super) fn set_latency(world: &mut World<'_>, node_index: usize, latency_max: Duration) {
    let node = world.cluster.node(node_index);
    node.disk.set_latency(latency_max);
    node.store.set_latency(latency_max);
}

pub(super) fn unstall(world: &mut World<'_>, node_index: usize) {
    trace::line(format_args!("the disk of {} is no longer stalled", world.cluster.node(node_index).host));
    world.cluster.node(node_index).disk.stall(false);
}

pub(super) fn restore_capacity(world: &mut World<'_>, node_index: usize) {
    trace::line(format_args!("the disk of {} is no longer full", world.cluster.node(node_index).host));
    let node = world.cluster.node(node_index);
    node.disk.set_capacity(CAPACITY_BYTES);
    // A write that failed while the disk was full may still stop the node later.
    node.may_fail.set(true);
    node.disk_full.set(false);
}
