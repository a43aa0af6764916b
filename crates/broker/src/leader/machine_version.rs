//! Raises the version of a group's state machine at the end of an upgrade.
//!
//! The system group is raised once every node of the cluster supports a newer version, and the other groups follow it. Nodes
//! without a replica count too, because they forward operations and can receive a replica. A node that is down prevents the raise,
//! because it may restart with the old binary.

use super::block_work::LeaderTerm;
use super::tasks::next_maintenance;
use crate::cluster::node_version::{own_version, version_of_peer};
use crate::cluster::peers::Peers;
use crate::data::gateway::Gateway;
use futures::future::join_all;
use quorate_consensus::{Group, TickSchedule};
use quorate_machine::{Machine, NodeRecord, Op, System};
use quorate_types::{GroupId, NodeId, Refusal, simulation};
use quorate_wire::peer::IdentifyRequest;
use std::time::Duration;
use tokio::time::{sleep, sleep_until, timeout};

/// A node that takes longer to name its version is asked again later. The formation of a cluster waits for this long at most.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A new leader refuses proposals until a majority has answered it. A new virtual host waits for its raise, so the retry must be quick.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// Raises the group whenever that is possible, until it has the version of this binary.
pub(super) async fn run(term: &LeaderTerm, schedule: TickSchedule) {
    let LeaderTerm { group, gateway, .. } = term;

    while group.read(Machine::version) < Machine::VERSION {
        let result = if group.id() == GroupId::SYSTEM {
            raise_cluster(group, gateway, &term.parts.peers).await
        } else {
            raise(group, gateway, gateway.cluster_version()).await
        };

        match result {
            Ok(()) => sleep_until(next_maintenance(group, schedule)).await,
            Err(refusal) => {
                tracing::debug!(group = %group.id(), %refusal, "the version was not raised: retrying");
                sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Gives a cluster that is about to be formed the version of its founders, so that its first client can use every feature.
///
/// # Errors
/// As [`Gateway::propose_as_leader`].
pub(super) async fn raise_new_cluster(
    system: &Group,
    gateway: &Gateway,
    peers: &Peers,
    founders: &[NodeRecord],
) -> Result<(), Refusal> {
    let Some(version) = supported_by_all(peers, founders).await else { return Ok(()) };

    raise(system, gateway, version).await
}

async fn raise_cluster(system: &Group, gateway: &Gateway, peers: &Peers) -> Result<(), Refusal> {
    let read_nodes = || system.read(|machine| machine.system().map(System::nodes));
    let nodes = read_nodes();

    let supported = supported_by_all(peers, nodes.as_deref().unwrap_or_default()).await;
    let Some(version) = supported.filter(|version| *version > system.read(Machine::version)) else {
        return Ok(());
    };

    // A raise cannot be undone. A node may have joined in the meantime, or in an entry that a new leader had not applied yet.
    gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;
    if read_nodes() != nodes {
        return Ok(());
    }
    raise(system, gateway, version).await
}

async fn raise(group: &Group, gateway: &Gateway, to: u32) -> Result<(), Refusal> {
    let from = group.read(Machine::version);

    if to > from {
        gateway.propose_as_leader(group.id(), Op::RaiseVersion { to }).await?;
        tracing::info!(group = %group.id(), from, to, "raised the group's state machine version: all nodes support the newer one");
    }
    Ok(())
}

/// The newest version that all of these nodes support. `None` unless all of them answer.
async fn supported_by_all(peers: &Peers, nodes: &[NodeRecord]) -> Option<u32> {
    let answers = join_all(nodes.iter().map(|record| supported_by(peers, record.node))).await;

    if simulation::bug_enabled("the version is raised before all nodes support it") {
        return answers.into_iter().max()?;
    }
    answers.into_iter().min()?
}

/// Asks a node for the newest version that it supports. An earlier answer would not do, because the node may have gone back since.
async fn supported_by(peers: &Peers, node: NodeId) -> Option<u32> {
    if node == peers.me.node {
        return Some(own_version(node));
    }

    let answer = timeout(ANSWER_TIMEOUT, peers.client(node).identify(IdentifyRequest {})).await.ok()?.ok()?;
    Some(version_of_peer(answer.get_ref().machine_version).min(Machine::VERSION))
}
