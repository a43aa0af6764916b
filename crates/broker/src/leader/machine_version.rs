//! Raises a group's state machine version once all nodes with a replica support a newer one.
//!
//! A cluster is upgraded node by node. Until the last node runs the new binary, the group keeps its version, so that
//! all replicas compute the same results. A node that is downgraded afterwards stops, because it does not support the
//! version. The version is not raised while a node is down, because that node may restart with the old binary.

use crate::cluster::liveness::Liveness;
use crate::data::gateway::Gateway;
use quorate_consensus::Group;
use quorate_machine::{Machine, Op};
use quorate_types::NodeId;

/// Proposes the newest version that all nodes of the group support, if it is newer than the current one.
pub(crate) async fn raise(group: &Group, gateway: &Gateway) {
    let version = group.read(Machine::version);
    if version >= Machine::VERSION {
        return;
    }
    let members = group.members();
    let others = members.voters.iter().chain(&members.learners).map(|member| member.node);
    let supported =
        others.filter(|node| *node != gateway.me().node).map(|node| supported_by(gateway.liveness(), node));
    let Some(to) = supported.chain([Some(Machine::VERSION)]).min().flatten() else { return };
    if to <= version {
        return;
    }
    tracing::info!(group = %group.id(), from = version, to, "raising the group's state machine version: all its nodes support the newer one");
    if let Err(refusal) = gateway.propose_as_leader(group.id(), Op::RaiseVersion { to }).await {
        tracing::debug!(group = %group.id(), %refusal, "the version was not raised: retrying");
    }
}

/// Returns the newest version that a node supports, or `None` if it has sent no recent heartbeat.
fn supported_by(liveness: &Liveness, node: NodeId) -> Option<u32> {
    let heartbeat = liveness.last_heartbeat(node)?;
    (heartbeat.received_at.elapsed() < liveness.session_timeout()).then_some(heartbeat.machine_version)
}
