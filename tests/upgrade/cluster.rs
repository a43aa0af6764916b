//! A cluster of three nodes. Each node can run the older or the newer binary on the same data directory.

use super::binaries::Binaries;
use super::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::{Role, StatusResponse};
use std::collections::BTreeMap;

pub(crate) const NODES: u16 = 3;

/// Arguments for both binaries. The snapshot threshold is low, so that a node that was down or lost its disk needs a
/// snapshot.
const ARGUMENTS: [&str; 3] =
    ["--disk-free-bytes-min=0", "--snapshot-bytes=1048576", "--merge-entries-min=200"];

/// Under load, a replica counts as caught up if it lags by at most this many log entries.
const LAG_ENTRIES_MAX: u64 = 500;

/// The binary that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    Older,
    Newer,
}

/// The nodes and their binaries. Methods identify a node by its index: node 1 has index 0.
pub(crate) struct MixedCluster {
    pub(crate) cluster: Cluster,
    binaries: Binaries,
    versions: Vec<Version>,
}

impl MixedCluster {
    /// Starts three nodes with the older binary and waits until they are ready.
    pub(crate) async fn start(binaries: Binaries) -> Result<Self> {
        let mut cluster = Cluster::new(NODES.into())?;

        for node in &mut cluster.nodes {
            node.binary = Some(binaries.older.clone());
            node.arguments = ARGUMENTS.map(str::to_owned).to_vec();
            node.arguments.push(format!("--zone=zone-{}", node.id));
            node.start()?;
        }

        cluster.wait_ready().await?;
        Ok(Self { cluster, binaries, versions: vec![Version::Older; NODES.into()] })
    }

    /// The version with which each node was last started.
    pub(crate) fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Starts a stopped node with the given binary, without waiting for it.
    pub(crate) fn spawn_node(&mut self, index: usize, version: Version) -> Result<()> {
        let binary = match version {
            Version::Older => &self.binaries.older,
            Version::Newer => &self.binaries.newer,
        };

        self.versions[index] = version;
        self.cluster.nodes[index].binary = Some(binary.clone());
        self.cluster.nodes[index].start()
    }

    /// Starts a stopped node with the given binary, and waits until it has caught up.
    pub(crate) async fn start_node(&mut self, index: usize, version: Version) -> Result<()> {
        self.spawn_node(index, version)?;

        self.cluster.wait_ready().await?;
        self.wait_caught_up().await
    }

    /// Sends SIGTERM to a node and checks that it exits cleanly.
    pub(crate) async fn stop_node(&mut self, index: usize) -> Result<()> {
        let exit = self.cluster.nodes[index].terminate(WAIT_TIMEOUT).await?;

        ensure!(exit.success(), "node {} did not exit cleanly on SIGTERM: {exit}", index + 1);
        Ok(())
    }

    /// Counts the snapshots that all nodes have sent so far, according to their logs.
    pub(crate) fn snapshots_sent(&self) -> usize {
        self.cluster.nodes.iter().map(|node| node.log().matches("snapshot sent").count()).sum()
    }

    /// Returns the index of the node that the cluster prefers as the leader of the virtual host `/`.
    pub(crate) async fn preferred_leader(&self) -> Result<usize> {
        self.cluster.client(0)?.rebalance().await?;
        self.cluster.leader().await
    }

    /// Makes a node the leader of all groups. After some seconds, it keeps only those for which it is preferred.
    pub(crate) async fn hand_over_to(&self, index: usize) -> Result<()> {
        let client = self.cluster.client(index)?;
        let node = self.cluster.nodes[index].id;

        for group in self.cluster.status().await?.groups.iter().filter(|group| group.leader != node) {
            client
                .transfer_leader(group.id, Some(node))
                .await
                .with_context(|| format!("group {}", group.id))?;
        }
        Ok(())
    }

    /// Waits until all replicas are voters and lag by at most [`LAG_ENTRIES_MAX`] entries.
    pub(crate) async fn wait_caught_up(&self) -> Result<()> {
        wait_until("all replicas to have caught up", async || {
            let status = self.cluster.status().await?;
            check_state_hashes(&status)?;

            for group in &status.groups {
                let voters =
                    group.replicas.iter().filter(|r| matches!(r.role(), Role::Leader | Role::Follower));
                ensure!(voters.count() == usize::from(NODES), "group {} lacks voters", group.id);
                let lag = group.replicas.iter().map(|r| r.lag).max().unwrap_or_default();
                ensure!(lag <= LAG_ENTRIES_MAX, "group {}: a replica lags by {lag} entries", group.id);
            }
            Ok(())
        })
        .await
    }
}

/// Checks that replicas at the same applied index have the same state hash, whichever binary they run.
fn check_state_hashes(status: &StatusResponse) -> Result<()> {
    for group in &status.groups {
        let mut states: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for replica in group.replicas.iter().filter(|r| r.role() != Role::Unknown) {
            let (node, state) =
                *states.entry(replica.applied_index).or_insert((replica.node, replica.state_hash));
            ensure!(
                state == replica.state_hash,
                "DIVERGED: after entry {} of group {}, nodes {node} and {} have the states {state:x} and {:x}",
                replica.applied_index,
                group.id,
                replica.node,
                replica.state_hash
            );
        }
    }
    Ok(())
}
