//! Client faults: a host that runs clients crashes and restarts.

use super::Undo;
use crate::rng::Rng;
use crate::trace;
use crate::workload::HOSTS;
use crate::world::World;

pub(super) fn inject(world: &mut World<'_>, rng: &mut Rng) -> Option<String> {
    let host_index = rng.index(HOSTS.len());
    let host = HOSTS.get(host_index)?;
    if !world.sim.is_host_running(*host) {
        return None;
    }
    world.sim.crash(*host);
    world.shared.abandon(host_index);
    let downtime = rng.ms(50, 2_000);
    world.undo_after(downtime, Undo::StartClients(host_index));
    Some(format!("{host} for {downtime:?}"))
}

pub(super) fn start(world: &mut World<'_>, host_index: usize) {
    let Some(host) = HOSTS.get(host_index) else { return };
    trace::line(format_args!("{host} starts"));
    world.sim.bounce(*host);
}
