//! Starts a cluster of three LavinMQ nodes that elect their leader with Raft. That needs release 2.13 or later.

use super::{NotInstalled, READY_TIMEOUT, make_directory, supervised_process};
use crate::brokers::Cluster;
use anyhow::{Context, Result, ensure};
use quorate_processes::{Ports, Process};
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Starts the nodes, and waits until the first leads and the others vote.
///
/// # Errors
/// [`NotInstalled`] without a `program`, or another error if the cluster fails to start.
pub(crate) async fn start_lavinmq(cluster: &mut Cluster, program: Option<&Path>) -> Result<()> {
    let program =
        program.ok_or(NotInstalled { program: "lavinmq", place: "without --lavinmq".to_owned() })?;
    let mut nodes = Vec::new();

    for (index, ports) in cluster.allocate_ports()?.into_iter().enumerate() {
        let node = Node { program, directory: cluster.dir.path().join(format!("lavinmq-{index}")), ports };
        make_directory(&node.directory)?;
        cluster.processes.push(node.process());
        nodes.push(node);
    }
    cluster.start_listening(&Vec::from_iter(nodes.iter().map(Node::peer_address)), READY_TIMEOUT).await?;

    let (leader, followers) = nodes.split_first().context("the cluster has no node")?;
    leader.control(cluster, &["bootstrap_cluster"]).await?;
    for follower in followers {
        follower.control(cluster, &["join_cluster", &leader.peer_address()]).await?;
    }

    let client_ports = [leader.ports.client, leader.ports.mqtt];
    cluster.start_listening(&client_ports.map(|port| format!("127.0.0.1:{port}")), READY_TIMEOUT).await
}

struct Node<'a> {
    program: &'a Path,
    directory: PathBuf,
    ports: Ports,
}

impl Node<'_> {
    fn process(&self) -> Process {
        let Ports { client, peer, http, dashboard, mqtt, .. } = self.ports;

        // All ports listen on loopback by default, so a fixed password is acceptable.
        let line = vec![
            self.program.display().to_string(),
            format!("--data-dir={}", self.directory.display()),
            self.control_option(),
            format!("--amqp-port={client}"),
            format!("--mqtt-port={mqtt}"),
            format!("--http-port={dashboard}"),
            format!("--metrics-http-port={http}"),
            "--clustering".to_owned(),
            "--clustering-backend=builtin".to_owned(),
            "--clustering-password=quorate".to_owned(),
            format!("--clustering-port={peer}"),
            format!("--clustering-advertised-uri=tcp://{}", self.peer_address()),
        ];
        supervised_process(
            format!("lavinmq at {client}"),
            line,
            Vec::new(),
            self.directory.with_extension("log"),
        )
    }

    /// Runs `lavinmqctl` until it succeeds. The node opens its control socket some time after its start.
    async fn control(&self, cluster: &mut Cluster, arguments: &[&str]) -> Result<()> {
        let tool = self.program.with_file_name("lavinmqctl");
        ensure!(tool.is_file(), "{} does not exist", tool.display());

        let run = async |_: &Cluster| {
            let output = Command::new(&tool).arg(self.control_option()).args(arguments).output().await?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };
        cluster.wait_until(READY_TIMEOUT, "lavinmqctl has failed", run).await
    }

    fn control_option(&self) -> String {
        format!("--control-unix-path={}", self.directory.with_extension("sock").display())
    }

    fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.peer)
    }
}
