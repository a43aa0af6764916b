//! Runs the contract in the middle of an upgrade, if `QUORATE_LEADER_BIN` names the binary of another version.
//!
//! The node that the clients use then gets two peers with that binary, and one of them leads each group.

use super::fixture::APP;
use crate::harness::Cluster;
use anyhow::{Result, ensure};
use quorate_client::v1::Group;

/// The ID of the node that the clients use.
const GATEWAY: u64 = 1;
const LEADER: u64 = 3;

/// Creates the cluster of a fixture, without starting it.
pub fn new_cluster() -> Result<Cluster> {
    let Some(binary) = std::env::var_os("QUORATE_LEADER_BIN") else { return Cluster::new(1) };

    let mut cluster = Cluster::new(3)?;
    for node in cluster.nodes.iter_mut().filter(|node| node.id != GATEWAY) {
        node.binary = Some(binary.clone().into());
    }
    Ok(cluster)
}

/// Lets the other version lead.
pub async fn hand_over(cluster: &Cluster) -> Result<()> {
    for group in groups_led_by_gateway(cluster).await? {
        cluster.client(0)?.transfer_leader(group.id, Some(LEADER)).await?;
    }
    Ok(())
}

/// Checks that the other version still leads, so that a rule has tested what it should.
pub async fn check_leaders(cluster: &Cluster) -> Result<()> {
    let groups = groups_led_by_gateway(cluster).await?;

    ensure!(groups.is_empty(), "the node of the clients has become a leader: {groups:?}");
    Ok(())
}

/// Looks only at the groups that the rules use: the system group, and their virtual host.
async fn groups_led_by_gateway(cluster: &Cluster) -> Result<Vec<Group>> {
    if cluster.nodes.len() == 1 {
        return Ok(Vec::new());
    }

    let mut groups = cluster.status().await?.groups;
    groups.retain(|group| group.leader == GATEWAY && (group.id == 0 || group.vhost == APP.vhost));
    Ok(groups)
}
