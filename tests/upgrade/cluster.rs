//! A cluster of three nodes on loopback. Each node can run the older or the newer binary on the same data directory.

use super::binaries::Binaries;
use super::progress::{say, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::v1::{Role, StatusResponse};
use quorate_client::{Client, ClientOptions};
use quorate_processes::{ClusterSpec, LocalCluster, NodeProcess, Ports};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

pub(crate) const NODES: u16 = 3;

/// The ID of the Raft group of the virtual host `/`.
pub(crate) const DEFAULT_GROUP: u64 = 1;

/// Arguments for both binaries. The snapshot threshold is low, so that a node that was down or lost its disk needs a
/// snapshot.
const ARGUMENTS: &[&str] = &["--disk-free-bytes-min=0", "--snapshot-bytes=1048576"];

/// Time allowed for a terminated node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Under load, a replica counts as caught up if it lags by at most this many log entries.
const LAG_ENTRIES_MAX: u64 = 500;

/// The binary that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    Older,
    Newer,
}

/// The node processes. Methods identify a node by its index: node 1 has index 0.
pub(crate) struct Cluster {
    processes: LocalCluster,
    node_versions: Vec<Version>,
    binaries: Binaries,
    directory: TempDir,
}

impl Cluster {
    /// Starts three nodes with the older binary and waits until they are ready.
    pub(crate) async fn start(binaries: &Binaries) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("quorate-upgrade-").tempdir()?;
        let spec = ClusterSpec {
            binary: binaries.older.clone(),
            directory: directory.path().to_owned(),
            ports: Ports::find_free(NODES)?,
            arguments: ARGUMENTS.iter().map(|&argument| argument.to_owned()).collect(),
        };
        let processes = LocalCluster::new(&spec);
        let node_versions = vec![Version::Older; usize::from(NODES)];
        let mut cluster = Self { processes, node_versions, binaries: binaries.clone(), directory };
        for index in 0..cluster.node_versions.len() {
            cluster.start_node(index, Version::Older)?;
        }
        for index in 0..cluster.node_versions.len() {
            cluster.wait_ready(index).await?;
        }
        Ok(cluster)
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.directory.path().to_owned()
    }

    /// Keeps the data and logs when the cluster is dropped.
    pub(crate) fn keep_files(&mut self) {
        self.directory.disable_cleanup(true);
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.processes.addresses()
    }

    pub(crate) fn node_versions(&self) -> &[Version] {
        &self.node_versions
    }

    /// Creates a client that knows all nodes.
    pub(crate) fn client(&self) -> Result<Client> {
        Ok(Client::new(&self.addresses(), ClientOptions::default())?)
    }

    /// Creates a client that knows only one node.
    pub(crate) fn client_of(&self, index: usize) -> Result<Client> {
        let address = self.addresses().get(index).cloned().context("no such node")?;
        Ok(Client::new(&[address], ClientOptions::default())?)
    }

    fn node(&mut self, index: usize) -> Result<&mut NodeProcess> {
        self.processes.node_mut(index).context("no such node")
    }

    /// Starts a stopped node with the given binary.
    pub(crate) fn start_node(&mut self, index: usize, version: Version) -> Result<()> {
        let binary = match version {
            Version::Older => self.binaries.older.clone(),
            Version::Newer => self.binaries.newer.clone(),
        };
        let node = self.node(index)?;
        node.set_binary_and_arguments(
            &binary,
            &[format!("--zone=zone-{}", index + 1), "--merge-entries-min=200".to_owned()],
        );
        node.start()?;
        self.node_versions[index] = version;
        Ok(())
    }

    /// Sends SIGTERM to a node and checks that it exits cleanly.
    pub(crate) async fn stop_node(&mut self, index: usize) -> Result<()> {
        let node = self.node(index)?;
        node.check_not_exited()?;
        node.terminate()?;
        let exit = node.wait(EXIT_TIMEOUT).await;
        let exit =
            exit.with_context(|| format!("node {} has not exited after {EXIT_TIMEOUT:?}", index + 1))?;
        ensure!(exit.success(), "node {} did not exit cleanly on SIGTERM: {exit}", index + 1);
        Ok(())
    }

    /// Sends SIGTERM to all nodes and checks that they exit cleanly.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        for report in self.processes.stop_all(EXIT_TIMEOUT).await? {
            let exit = report.exit.with_context(|| format!("node {} did not exit", report.node))?;
            ensure!(exit.success(), "node {} did not exit cleanly on SIGTERM: {exit}", report.node);
        }
        Ok(())
    }

    /// Restarts a node with the given binary, and waits until it has caught up. If `wiped` is set, deletes its data
    /// first.
    pub(crate) async fn restart(&mut self, index: usize, version: Version, wiped: bool) -> Result<()> {
        self.stop_node(index).await?;
        if wiped {
            std::fs::remove_dir_all(&self.node(index)?.spec().data_dir)?;
        }
        self.start_node(index, version)?;
        self.wait_ready(index).await?;
        self.wait_caught_up().await?;
        Ok(())
    }

    pub(crate) async fn wait_ready(&mut self, index: usize) -> Result<()> {
        let processes = &mut self.processes;
        wait_until(&format!("node {} to be ready", index + 1), async || {
            if let Err(error) = processes.check() {
                return Ok(Err(error));
            }
            ensure!(processes.is_ready(index).await, "the node is not ready");
            Ok(Ok(()))
        })
        .await??;
        Ok(())
    }

    /// Reads a node's log output from all of its runs.
    pub(crate) fn log(&self, index: usize) -> Result<String> {
        let node = self.processes.nodes().get(index).context("no such node")?;
        Ok(String::from_utf8_lossy(&std::fs::read(&node.spec().log)?).into_owned())
    }

    /// Counts the snapshots that all nodes have sent so far, according to their logs.
    pub(crate) fn snapshots_sent(&self) -> Result<usize> {
        let sent = |index| Ok(self.log(index)?.lines().filter(|line| line.contains("snapshot sent")).count());
        (0..self.node_versions.len()).map(sent).sum()
    }

    pub(crate) async fn status(&self) -> Result<StatusResponse> {
        let status = self.client()?.serving_status().await?;
        check_state_hashes(&status)?;
        Ok(status)
    }

    /// Waits until the default virtual host has a leader, and returns its index.
    pub(crate) async fn leader(&self) -> Result<usize> {
        wait_until("a leader", async || {
            let status = self.status().await?;
            let group = status.groups.iter().find(|group| group.id == DEFAULT_GROUP);
            let leader = group.context("the default group is unknown")?.leader;
            usize::try_from(leader)?.checked_sub(1).context("the group has no leader")
        })
        .await
    }

    /// Waits until all replicas are voters and lag by at most [`LAG_ENTRIES_MAX`] entries.
    pub(crate) async fn wait_caught_up(&self) -> Result<StatusResponse> {
        wait_until("all replicas to have caught up", async || {
            let status = self.status().await?;
            for group in &status.groups {
                let voters =
                    group.replicas.iter().filter(|r| matches!(r.role(), Role::Leader | Role::Follower));
                ensure!(voters.count() == usize::from(NODES), "group {} lacks voters", group.id);
                let lag = group.replicas.iter().map(|r| r.lag).max().unwrap_or_default();
                ensure!(lag <= LAG_ENTRIES_MAX, "group {}: a replica lags by {lag} entries", group.id);
            }
            Ok(status)
        })
        .await
    }

    /// Waits until all replicas of each group have applied the same entry and have the same state.
    pub(crate) async fn wait_equal(&self) -> Result<StatusResponse> {
        wait_until("all replicas to be at the same entry", async || {
            let status = self.wait_caught_up().await?;
            for group in &status.groups {
                let at: BTreeSet<u64> = group.replicas.iter().map(|r| r.applied_index).collect();
                ensure!(at.len() == 1, "group {} is at {at:?}", group.id);
            }
            Ok(status)
        })
        .await
    }

    /// Returns the state machine versions of all groups.
    pub(crate) async fn machine_versions(&self) -> Result<BTreeSet<u32>> {
        Ok(self.status().await?.groups.iter().map(|group| group.machine_version).collect())
    }

    /// Fails if a node panicked, and prints the number of errors that each node logged.
    pub(crate) fn check_logs(&self) -> Result<()> {
        for index in 0..self.node_versions.len() {
            let log = self.log(index)?;
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                bail!("node {} panicked: {line}", index + 1);
            }
            let warnings = log.lines().filter(|line| line.contains(" ERROR ")).count();
            if warnings > 0 {
                say!("node {} has {warnings} errors in its log", index + 1);
            }
        }
        Ok(())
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
