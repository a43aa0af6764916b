//! A local cluster: one `quorate serve` process per node, all on this host.

use crate::node::{NodeProcess, NodeSpec};
use crate::ports::Ports;
use crate::process::{Command, ProcessError};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between readiness checks.
const READINESS_INTERVAL: Duration = Duration::from_millis(50);

/// The configuration of a local cluster.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// The `quorate` executable, normally the running one.
    pub binary: PathBuf,
    /// Holds one data directory and one log per node.
    pub directory: PathBuf,
    /// Ports of the nodes, which get the ids 1, 2, 3….
    pub ports: Vec<Ports>,
    /// Additional arguments for every `serve` command.
    pub arguments: Vec<String>,
}

/// How one node stopped.
#[derive(Clone, Copy, Debug)]
pub struct StopReport {
    /// The node's id.
    pub node: u64,
    /// The exit status; `None` if the node did not exit in time and was killed.
    pub exit: Option<ExitStatus>,
}

/// The node processes of a local cluster. Dropping it kills all that are still running.
#[derive(Debug)]
pub struct LocalCluster {
    nodes: Vec<NodeProcess>,
}

impl LocalCluster {
    /// Creates a cluster without starting it. The nodes divide the host's cores among them, because more threads than
    /// cores would waste time on context switches.
    pub fn new(spec: &ClusterSpec) -> Self {
        let ids = 1_u64..;
        let peers: Vec<String> =
            ids.clone().zip(&spec.ports).map(|(id, p)| format!("{id}=127.0.0.1:{}", p.peer)).collect();
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let worker_threads = cores_per_node(cores, spec.ports.len());
        let nodes = ids.zip(&spec.ports).map(|(id, &ports)| {
            let data_dir = spec.directory.join(format!("node-{id}"));
            let log = spec.directory.join(format!("node-{id}.log"));
            let management =
                ports.management.map_or_else(|| "off".to_owned(), |port| format!("127.0.0.1:{port}"));
            let mut arguments = vec![
                format!("--node={id}"),
                format!("--data-dir={}", data_dir.display()),
                format!("--listen-client=127.0.0.1:{}", ports.client),
                format!("--listen-peer=127.0.0.1:{}", ports.peer),
                format!("--listen-http=127.0.0.1:{}", ports.http),
                format!("--listen-dashboard=127.0.0.1:{}", ports.dashboard),
                format!("--listen-amqp=127.0.0.1:{}", ports.amqp),
                format!("--listen-mqtt=127.0.0.1:{}", ports.mqtt),
                format!("--listen-management={management}"),
                format!("--worker-threads={worker_threads}"),
                format!("--peers={}", peers.join(",")),
                "--exit-with-parent".to_owned(),
            ];
            arguments.extend(spec.arguments.iter().cloned());
            NodeProcess::new(&spec.binary, NodeSpec { id, ports, data_dir, log, arguments })
        });
        Self { nodes: nodes.collect() }
    }

    /// The nodes, in the order of their ids.
    pub fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Returns the client addresses of the nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|n| format!("127.0.0.1:{}", n.spec().ports.client)).collect()
    }

    /// Returns the addresses of the nodes' AMQP ports, as `host:port`.
    pub fn amqp_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|n| format!("127.0.0.1:{}", n.spec().ports.amqp)).collect()
    }

    /// Returns the addresses of the nodes' MQTT ports, as `host:port`.
    pub fn mqtt_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|n| format!("127.0.0.1:{}", n.spec().ports.mqtt)).collect()
    }

    /// Returns the `http` URLs of the nodes' dashboards. The URLs are wrong if the client port has TLS, because the
    /// dashboards then use TLS too.
    pub fn dashboard_urls(&self) -> Vec<String> {
        self.nodes.iter().map(|n| format!("http://127.0.0.1:{}", n.spec().ports.dashboard)).collect()
    }

    /// Starts every node that is not running. A node that crashed is skipped until [`Self::check`] has reported it.
    ///
    /// # Errors
    /// The first [`ProcessError`].
    pub fn start_all(&mut self) -> Result<(), ProcessError> {
        (0..self.nodes.len()).try_for_each(|i| self.start(i))
    }

    /// Starts the node at `index`, which is its id minus 1. Does nothing if there is no such node.
    ///
    /// # Errors
    /// As [`NodeProcess::start`].
    pub fn start(&mut self, index: usize) -> Result<(), ProcessError> {
        self.nodes.get_mut(index).map_or(Ok(()), NodeProcess::start)
    }

    /// Returns the node at `index`, for example to kill or pause it.
    pub fn node_mut(&mut self, index: usize) -> Option<&mut NodeProcess> {
        self.nodes.get_mut(index)
    }

    /// Returns whether the node is running and reports that it is ready.
    pub async fn is_ready(&self, index: usize) -> bool {
        let Some(node) = self.nodes.get(index) else { return false };
        node.pid().is_some() && !node.is_paused() && node.check_ready().await.is_ok()
    }

    /// Waits until every node is ready. Calls `on_ready` for each node with the time since this call.
    ///
    /// # Errors
    /// [`ProcessError::Exited`] if a node exits before it is ready, [`ProcessError::NotReady`] after `timeout`.
    pub async fn wait_ready(
        &mut self,
        timeout: Duration,
        mut on_ready: impl FnMut(&NodeSpec, Duration),
    ) -> Result<(), ProcessError> {
        let start = Instant::now();
        let mut waiting: Vec<&mut NodeProcess> = self.nodes.iter_mut().collect();
        loop {
            // The reason why `waiting[0]` is not ready.
            let mut first_reason = None;
            for node in std::mem::take(&mut waiting) {
                node.check_not_exited()?;
                match node.check_ready().await {
                    Ok(()) => on_ready(node.spec(), start.elapsed()),
                    Err(state) => {
                        first_reason.get_or_insert(state);
                        waiting.push(node);
                    }
                }
            }
            let Some(state) = first_reason else { return Ok(()) };
            if start.elapsed() >= timeout {
                let Command { name, log, .. } = waiting[0].command().clone();
                return Err(ProcessError::NotReady { name, waited: timeout, state, log });
            }
            tokio::time::sleep(READINESS_INTERVAL).await;
        }
    }

    /// Checks that no node has exited unexpectedly. Each call reports at most one exit, and each exit is reported once.
    ///
    /// # Errors
    /// [`ProcessError::Exited`].
    pub fn check(&mut self) -> Result<(), ProcessError> {
        self.nodes.iter_mut().try_for_each(|node| node.check_not_exited())
    }

    /// Sends SIGTERM to all nodes and waits for them. Kills the nodes that have not exited after `timeout`. Returns a
    /// report for each node that was running.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub async fn stop_all(&mut self, timeout: Duration) -> Result<Vec<StopReport>, ProcessError> {
        let deadline = Instant::now() + timeout;
        for node in &mut self.nodes {
            node.terminate()?;
        }
        let mut reports = Vec::new();
        for node in self.nodes.iter_mut().filter(|n| n.pid().is_some()) {
            let exit = node.wait(deadline.saturating_duration_since(Instant::now())).await;
            if exit.is_none() {
                node.kill().await?;
            }
            reports.push(StopReport { node: node.spec().id, exit });
        }
        Ok(reports)
    }
}

/// Returns each node's share of the cores, at least 1.
fn cores_per_node(cores: usize, nodes: usize) -> usize {
    cores.checked_div(nodes).unwrap_or(cores).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_gets_a_share_of_the_cores_and_at_least_one() {
        assert_eq!(
            [(2, 3), (3, 3), (8, 3), (16, 1), (4, 0)].map(|(cores, nodes)| cores_per_node(cores, nodes)),
            [1, 1, 2, 16, 4]
        );
    }
}
