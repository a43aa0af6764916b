//! Checks when the groups raise their version of the state machine, what the status says until then, and that the older binary
//! cannot return afterwards.

use super::cluster::{MixedCluster, Version};
use super::harness::{Cluster, WAIT_TIMEOUT, get, wait_until};
use super::progress::say;
use anyhow::{Context, Result, ensure};
use quorate_machine::Machine;

/// Longer than the session timeout, after which the other nodes stop counting on a silent node.
const ABSENCE_MS: u64 = 12_000;

/// The newest version of the state machine that the first node supports.
pub(crate) async fn supported_version(cluster: &Cluster) -> Result<u32> {
    Ok(cluster.client_of(0)?.status().await?.nodes.first().context("no node is listed")?.machine_version)
}

/// Checks that all groups have the version of the older binary.
pub(crate) async fn check_kept(cluster: &Cluster, older_version: u32) -> Result<()> {
    // A new group can be behind for a moment. A version never falls, so waiting cannot hide a raised one.
    cluster.wait_for_machine_version(older_version).await
}

/// Checks that the groups keep their version while a stopped node stays away.
pub(crate) async fn check_kept_without(cluster: &Cluster, index: usize, older_version: u32) -> Result<()> {
    wait_until("the stopped node to be absent for long", async || {
        let status = cluster.status().await?;
        let absence_ms = status.nodes.get(index).and_then(|node| node.since_last_contact_ms);

        ensure!(absence_ms >= Some(ABSENCE_MS), "it has been absent for {absence_ms:?} ms");
        Ok(())
    })
    .await?;

    check_kept(cluster, older_version).await
}

/// Checks that the older binary refuses the directory of an upgraded node, and that the newer one can still use it.
pub(crate) async fn check_older_binary_is_refused(mixed: &mut MixedCluster, index: usize) -> Result<()> {
    mixed.stop_node(index).await?;
    mixed.spawn_node(index, Version::Older)?;

    let node = &mut mixed.cluster.nodes[index];
    let exit = node.wait(WAIT_TIMEOUT).await.context("the older binary runs on a raised directory")?;
    let log = node.log();
    let error = log.lines().rfind(|line| line.starts_with("error")).unwrap_or_default();
    ensure!(!exit.success() && error.contains("version"), "the older binary has ended with {exit}: {error}");
    say!("the older binary refuses the raised directory: {error}");

    mixed.start_node(index, Version::Newer).await
}

/// Checks that an older binary with an empty disk cannot join a raised cluster, and that the newer one can.
pub(crate) async fn check_older_binary_cannot_join(mixed: &mut MixedCluster, index: usize) -> Result<()> {
    mixed.stop_node(index).await?;
    mixed.cluster.nodes[index].wipe()?;
    mixed.spawn_node(index, Version::Older)?;

    let node = &mut mixed.cluster.nodes[index];
    node.wait_for_log(&format!("lacks version {}", Machine::VERSION)).await?;
    ensure!(get(node.ports.http, "/readyz").await?.0 != 200, "the older binary is ready in a raised cluster");
    node.kill().await?;
    say!("the raised cluster refuses the older binary with an empty disk");

    mixed.start_node(index, Version::Newer).await
}

/// Checks that the status of each newer node names exactly the older nodes as behind.
pub(crate) async fn check_status(mixed: &MixedCluster) -> Result<()> {
    let versions = mixed.versions();

    for asked in (0..versions.len()).filter(|index| versions[*index] == Version::Newer) {
        wait_until("the status to name the older nodes", async || {
            let problems = mixed.cluster.client_of(asked)?.status().await?.problems;
            let problem = problems.iter().find(|problem| problem.code == "VERSIONS_MIXED");
            let advice = problem.map_or("", |problem| &problem.advice);

            for (node, version) in mixed.cluster.nodes.iter().zip(versions) {
                let is_named = advice.contains(&format!("node {}", node.id));
                ensure!(is_named == (*version == Version::Older), "{versions:?}: {problems:?}");
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}
