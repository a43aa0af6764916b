//! Process faults: kills, power cuts and graceful shutdowns, each followed by a restart.

use super::{FaultKind, Undo};
use crate::cluster::ProcessState;
use crate::rng::Rng;
use crate::world::World;

/// How a node is brought down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Crash {
    Kill,
    PowerCut,
}

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let up = world.running_nodes();
    match kind {
        FaultKind::Kill => crash_one(world, rng, Crash::Kill, (20, 1_500)),
        FaultKind::PowerCut => crash_one(world, rng, Crash::PowerCut, (20, 1_500)),
        FaultKind::LongOutage => crash_one(world, rng, Crash::Kill, (3_000, 6_000)),
        FaultKind::KillMajority => crash_several(world, rng, Crash::Kill, world.cluster.nodes.len() / 2 + 1),
        FaultKind::PowerCutAll => crash_several(world, rng, Crash::PowerCut, world.cluster.nodes.len()),
        _ => {
            let node_index = rng.pick(&up)?;
            world.cluster.node(node_index).stop();
            Some(format!("{} is asked to stop", world.cluster.node(node_index).host))
        }
    }
}

fn crash_one(world: &mut World<'_>, rng: &mut Rng, how: Crash, downtime_ms: (u64, u64)) -> Option<String> {
    let node_index = rng.pick(&world.running_nodes())?;
    crash(world, node_index, how);
    let downtime = rng.ms(downtime_ms.0, downtime_ms.1);
    world.undo_after(downtime, Undo::Start(node_index));
    Some(format!("{} for {downtime:?}", world.cluster.node(node_index).host))
}

fn crash_several(world: &mut World<'_>, rng: &mut Rng, how: Crash, count: usize) -> Option<String> {
    let mut up = world.running_nodes();
    let mut victims = Vec::new();
    while victims.len() < count && !up.is_empty() {
        victims.push(up.swap_remove(rng.index(up.len())));
    }
    for node_index in &victims {
        crash(world, *node_index, how);
        let downtime = rng.ms(20, 1_000);
        world.undo_after(downtime, Undo::Start(*node_index));
    }
    let names: Vec<&str> =
        victims.iter().map(|node_index| world.cluster.node(*node_index).host.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn crash(world: &mut World<'_>, node_index: usize, how: Crash) {
    let node = world.cluster.node(node_index);
    match how {
        Crash::Kill => node.kill(&mut world.sim),
        Crash::PowerCut => node.cut_power(&mut world.sim),
    }
}

/// Starts a node that is down, unless it is retired.
pub(super) fn start(world: &mut World<'_>, node_index: usize) {
    let node = world.cluster.node(node_index);
    if node.process() == ProcessState::Down && !node.retired.get() {
        node.start(&mut world.sim);
    }
}
