//! Faults that lose or corrupt stored data.
//!
//! Except for torn writes, they hit one node at a time, because Quorate only guarantees to survive damage to a
//! minority.

use super::{FaultKind, Undo};
use crate::cluster::ProcessState;
use crate::rng::Rng;
use crate::world::World;
use quorate_storage::newest_segment;

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let node_index = world
        .corrupted()
        .filter(|_| kind != FaultKind::TornWrite)
        .or_else(|| rng.pick(&world.running_nodes()))?;
    if world.cluster.node(node_index).process() != ProcessState::Up {
        return None;
    }
    let host = world.cluster.node(node_index).host.clone();
    if kind == FaultKind::TornWrite {
        let node = world.cluster.node(node_index);
        node.may_fail.set(true);
        let operations = rng.below(20);
        node.disk.cut_power_after(operations);
        world.torn_writes.push(node_index);
        return Some(format!("{host} after {operations} disk operations"));
    }
    world.try_impair(node_index)?;
    let node = world.cluster.node(node_index);
    node.may_fail.set(true);
    let description = match kind {
        FaultKind::Wipe => {
            node.cut_power(&mut world.sim);
            node.wipe();
            "disk wiped".to_owned()
        }
        FaultKind::DamagedStore => {
            node.store.damage();
            "row store damaged".to_owned()
        }
        FaultKind::BitFlip => {
            let (path, offset) = pick_damage_location(world, node_index, true, rng)?;
            let node = world.cluster.node(node_index);
            // If the file no longer exists, nothing is damaged.
            node.disk.flip_bit(&path, offset, u8::try_from(rng.below(8)).unwrap_or(0)).ok()?;
            world.mark_corrupted(node_index);
            format!("a bit of {path} at {offset} flips")
        }
        _ => {
            let (path, offset) = pick_damage_location(world, node_index, false, rng)?;
            world.cluster.node(node_index).disk.truncate_file(&path, offset).ok()?;
            world.mark_corrupted(node_index);
            format!("{path} is truncated to {offset} bytes")
        }
    };
    // Damage is only detected when the data is read. Restart the node so that this happens before the next fault.
    let node = world.cluster.node(node_index);
    if kind != FaultKind::Wipe {
        node.kill(&mut world.sim);
    }
    let downtime = rng.ms(20, 1_000);
    world.undo_after(downtime, Undo::Start(node_index));
    Some(format!("{host}: {description}"))
}

/// Damages a closed segment of a node that continues to run. A lost sector may also be in the log's last write.
pub(super) fn inject_while_running(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let node_index = world.corrupted().or_else(|| rng.pick(&world.running_nodes()))?;
    let files = world.cluster.node(node_index).disk.files();
    let mut segments: Vec<_> = files.into_iter().filter(|(path, ..)| path.ends_with(".seg")).collect();
    segments.sort();
    let (newest, _, last_write) = segments.pop()?;
    let (path, offset) = if kind == FaultKind::LostSector && rng.below(4) == 0 {
        (newest, last_write)
    } else {
        let (path, len, _) = segments.get(rng.index(segments.len()))?.clone();
        (path, rng.below(len))
    };
    world.try_impair(node_index)?;
    world.mark_corrupted(node_index);
    let node = world.cluster.node(node_index);
    if kind == FaultKind::LostSector {
        node.disk.lose_sector(&path, offset).ok()?;
        return Some(format!("{}: a sector of {path} at {offset} is lost", node.host));
    }
    node.disk.flip_bit(&path, usize::try_from(offset).ok()?, u8::try_from(rng.below(8)).ok()?).ok()?;
    Some(format!("{}: a bit of {path} at {offset} flips while the node runs", node.host))
}

/// Picks a file and an offset to damage. Excludes the log's last write, where a flipped bit is indistinguishable from a
/// torn write. Unless `include_newest` is set, excludes the whole newest segment: a log that is truncated between two
/// writes looks intact.
///
/// The newest segment is not always the last file: a start deletes segment files whose first write is incomplete. Those
/// files have the same exclusions as the newest segment.
fn pick_damage_location(
    world: &World<'_>,
    node_index: usize,
    include_newest: bool,
    rng: &mut Rng,
) -> Option<(String, usize)> {
    let disk = &world.cluster.node(node_index).disk;
    let newest = newest_segment(disk);
    let mut candidates = Vec::new();
    for (path, len, last_write) in disk.files() {
        let is_end_of_log = path.ends_with(".seg") && newest.as_ref().is_none_or(|newest| path >= *newest);
        let limit = if !is_end_of_log {
            len
        } else if include_newest {
            last_write
        } else {
            0
        };
        if limit > 0 && !path.starts_with("aside-") {
            candidates.push((path, limit));
        }
    }
    let (path, limit) = candidates.get(rng.index(candidates.len()))?.clone();
    Some((path, usize::try_from(rng.below(limit)).unwrap_or(0)))
}
