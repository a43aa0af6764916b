//! Faults that lose or corrupt stored data.
//!
//! Except for torn writes, they hit only a minority of the voters at a time, because Quorate guarantees no more.

use super::{FaultKind, Undo};
use crate::cluster::ProcessState;
use crate::plan::NODES;
use crate::rng::Rng;
use crate::world::World;
use quorate_storage::SimDisk;
use quorate_types::simulation;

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
        return Some(format!("{host} {}", schedule_power_cut(world, node_index, rng)));
    }
    world.try_impair(node_index)?;
    let node = world.cluster.node(node_index);
    node.may_fail.set(true);
    let description = match kind {
        FaultKind::Wipe => {
            node.cut_power(&mut world.sim);
            node.wipe();
            world.shared.oracle.borrow_mut().record_wipe(node.id);
            "disk wiped".to_owned()
        }
        FaultKind::DamagedStore => {
            node.store.damage();
            "row store damaged".to_owned()
        }
        FaultKind::DamagedFiles => {
            let description = damage_several_files(&node.disk, rng);
            if rng.percent(25) {
                node.store.damage();
            }
            world.mark_corrupted(node_index);
            description
        }
        _ => {
            // If the file no longer exists, nothing is damaged.
            let description = damage_files(&node.disk, kind, rng)?;
            world.mark_corrupted(node_index);
            description
        }
    };
    // Damage is only detected when the data is read. Restart the node so that this happens before the next fault.
    let node = world.cluster.node(node_index);
    if kind != FaultKind::Wipe {
        node.kill(&mut world.sim);
    }
    let downtime = rng.ms(20, 1_000);
    world.undo_after(downtime, Undo::Start(node_index));

    let second = (kind == FaultKind::Wipe && world.plan.voters > NODES).then(|| wipe_another(world, rng));
    Some(format!("{host}: {description}{}", second.flatten().unwrap_or_default()))
}

/// A cut after a random operation almost never splits a commit of several records, so half of the cuts wait for a large commit.
fn schedule_power_cut(world: &mut World<'_>, node_index: usize, rng: &mut Rng) -> String {
    /// Two sectors.
    const LARGE_COMMIT_BYTES: usize = 1_024;
    /// An idle node loses power all the same.
    const OPERATIONS_MAX: u64 = 200;

    world.torn_writes.push(node_index);
    let node = world.cluster.node(node_index);
    node.may_fail.set(true);

    if rng.percent(50) {
        node.disk.tear_commit(LARGE_COMMIT_BYTES);
        node.disk.cut_power_after(OPERATIONS_MAX);
        return "during its next large commit".to_owned();
    }

    let operations = rng.below(20);
    node.disk.cut_power_after(operations);
    format!("after {operations} disk operations")
}

fn wipe_another(world: &mut World<'_>, rng: &mut Rng) -> Option<String> {
    let node_index = rng.pick(&world.running_nodes())?;
    world.try_impair(node_index)?;
    simulation::reached("two disks lost at once");

    let node = world.cluster.node(node_index);
    node.cut_power(&mut world.sim);
    node.wipe();
    world.shared.oracle.borrow_mut().record_wipe(node.id);

    let description = format!(", and that of {}", node.host);
    world.undo_after(rng.ms(20, 1_000), Undo::Start(node_index));
    Some(description)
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

/// Damages or deletes files, and describes what it did.
fn damage_files(disk: &SimDisk, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let (path, offset) = pick_damage_location(disk, rng)?;
    match kind {
        FaultKind::BitFlip => {
            disk.flip_bit(&path, offset, u8::try_from(rng.below(8)).ok()?).ok()?;
            Some(format!("a bit of {path} at {offset} flips"))
        }
        FaultKind::ZeroedSector => {
            disk.zero_sector(&path, offset).ok()?;
            Some(format!("the sector of {path} at {offset} is zeroed"))
        }
        FaultKind::DeletedFiles => {
            let choices: [&[&str]; 5] =
                [&[&path], &[&path], &["log"], &["snapshots"], &["log", "log-end", "snapshots"]];
            let paths = choices.get(rng.index(choices.len()))?;
            paths.iter().for_each(|path| disk.delete(path));
            Some(format!("{} deleted", paths.join(", ")))
        }
        _ => {
            disk.truncate_file(&path, offset).ok()?;
            Some(format!("{path} is truncated to {offset} bytes"))
        }
    }
}

/// Often includes the files that would reveal the other damage: `log-end` and the indexes.
fn damage_several_files(disk: &SimDisk, rng: &mut Rng) -> String {
    let kinds =
        [FaultKind::BitFlip, FaultKind::ZeroedSector, FaultKind::TruncatedFile, FaultKind::DeletedFiles];
    let mut done: Vec<String> =
        (0..rng.between(1, 4)).filter_map(|_| damage_files(disk, rng.pick(&kinds)?, rng)).collect();

    if rng.percent(40) && disk.truncate_file("log-end", rng.index(3) << 12).is_ok() {
        done.push("log-end loses its last pages".to_owned());
    }
    if rng.percent(50) {
        disk.files()
            .iter()
            .filter(|(path, ..)| path.ends_with(".idx"))
            .for_each(|(path, ..)| disk.delete(path));
        done.push("the indexes are deleted".to_owned());
    }
    done.join("; ")
}

/// Picks a file and an offset to damage. One pick in three is the last write of the log, where damage looks most like a
/// crash.
fn pick_damage_location(disk: &SimDisk, rng: &mut Rng) -> Option<(String, usize)> {
    let mut files = disk.files();
    files.retain(|(path, len, _)| *len > 0 && !path.starts_with("aside-"));

    let (path, offset) = if rng.below(3) == 0 {
        let (path, _, last_write) = files.iter().rfind(|(path, ..)| path.ends_with(".seg"))?;
        // Either the first record of the write, or a byte of its header or body.
        (path, last_write + rng.below(2) * rng.below(100))
    } else {
        let (path, len, _) = files.get(rng.index(files.len()))?;
        (path, rng.below(*len))
    };
    Some((path.clone(), usize::try_from(offset).ok()?))
}
