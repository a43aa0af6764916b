//! Invariant: balancing never weakens a group. A group with too few replicas gives none up, unless an operator removes its node.

use super::Violation;
use quorate_types::simulation::Fact;

/// Ignores all facts that are not about a move.
pub(crate) fn check(fact: &Fact) -> Result<(), Violation> {
    match *fact {
        Fact::GivingUp { group, node, replicas, wanted } if replicas < wanted => Err(Violation::new(
            "balancing",
            format!("group {group} has {replicas} of {wanted} replicas, and gives up that on node {node}"),
        )),
        _ => Ok(()),
    }
}
