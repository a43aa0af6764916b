//! Membership faults: leadership transfers and voter removals under load.

use super::FaultKind;
use crate::rng::Rng;
use crate::world::World;

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    if kind == FaultKind::TransferLeader {
        let leader = world.leader()?;
        let node = world.cluster.node(leader);
        node.transfer_leadership();
        return Some(format!("{} is asked to transfer leadership", node.host));
    }
    let leader = world.vhost_leader()?;
    let mut others = world.running_nodes();
    others.retain(|node_index| *node_index != leader && !world.cluster.node(*node_index).is_standby);
    let node_index = rng.pick(&others)?;
    // With one voter removed, damage to another node would affect a majority.
    world.try_impair(node_index)?;
    let node = world.cluster.node(node_index);
    world.cluster.node(leader).remove_voter(node.id);
    Some(format!("{} is removed as a voter", node.host))
}
