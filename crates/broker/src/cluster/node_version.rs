//! The newest version of the state machine that a node supports, as the calls between nodes carry it.

use quorate_machine::Machine;
use quorate_types::{NodeId, simulation};

/// The version of release 0.1.0, whose nodes name none in their calls and answers.
pub(crate) const VERSION_IF_UNNAMED: u32 = 2;

/// The version that this node names.
pub(crate) fn own_version(me: NodeId) -> u32 {
    simulation::held_version(me).unwrap_or(Machine::VERSION)
}

/// The version of another node, from the field of its message.
pub(crate) fn version_of_peer(named: u32) -> u32 {
    named.max(VERSION_IF_UNNAMED)
}
