//! A cluster of node processes in a temporary directory.
//!
//! Methods identify a node by its index in [`Cluster::nodes`]. In a new cluster, node 1 has index 0.

use super::binary::{CommandOutput, run};
use super::network::Network;
use super::node::Node;
use super::ports::free_ports;
use super::small_disk::SmallDisk;
use super::test_lock::TestLock;
use super::wait::wait_until;
use anyhow::{Context, Result, ensure};
use quorate_client::v1::step::Action;
use quorate_client::v1::{Group, QueueCounters, Role, StatusResponse};
use quorate_client::{Client, ClientOptions};
use quorate_types::Entropy;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// The ID of the Raft group of the virtual host `/`.
pub const DEFAULT_GROUP: u64 = 1;

/// Number of lines printed from the end of each node's log when a test fails.
const LOG_LINES: usize = 40;

/// Entropy that makes a client connect to the first address in its list instead of a random one. It never returns a
/// value twice, because clients also generate their identities from it.
struct FirstAddressEntropy;

impl Entropy for FirstAddressEntropy {
    fn next_u64(&self) -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // Multiples of 60 are 0 modulo any cluster size up to six.
        NEXT.fetch_add(60, Ordering::Relaxed)
    }
}

/// The nodes of one test. If dropped before [`Cluster::finish`] succeeds, it prints their logs and keeps their data.
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// The options of the clients that this cluster creates.
    pub options: ClientOptions,
    /// The virtual network, if each node runs in its own network namespace.
    pub network: Option<Network>,
    /// A tmpfs mounted over a node's data directory. Declared before `directory` so that it is unmounted first.
    pub small_disk: Option<SmallDisk>,
    directory: Option<TempDir>,
    /// Whether [`Cluster::finish`] succeeded.
    finished: bool,
    _lock: TestLock,
}

impl Cluster {
    /// Creates a cluster without starting its nodes.
    pub fn new(nodes: usize) -> Result<Self> {
        Self::with_lock(nodes, TestLock::shared()?)
    }

    fn with_lock(nodes: usize, lock: TestLock) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("quorate-e2e-").tempdir()?;
        let ports = free_ports(nodes)?;
        let peers: Vec<String> =
            (1..).zip(&ports).map(|(id, p)| format!("{id}=127.0.0.1:{}", p.peer)).collect();
        let node = |(id, ports)| {
            let directory = directory.path().join(format!("node-{id}"));
            Node::new(id, ports, directory, peers.join(","))
        };
        let nodes = (1..).zip(ports).map(node).collect();
        Ok(Self {
            nodes,
            options: ClientOptions::default(),
            network: None,
            small_disk: None,
            directory: Some(directory),
            finished: false,
            _lock: lock,
        })
    }

    /// Creates a cluster with each node in its own network namespace, without starting the nodes. The test runs alone,
    /// because its scenario must finish within the fixed time for which [`ProveRun`](super::ProveRun) publishes.
    pub fn in_network(mut network: Network, nodes: usize) -> Result<Self> {
        let mut cluster = Self::with_lock(nodes, TestLock::exclusive()?)?;
        for node in &mut cluster.nodes {
            node.location = network.add()?;
            // Only this cluster can reach the network.
            node.arguments.push("--insecure".to_owned());
        }
        let peers = cluster.peers();
        cluster.nodes.iter_mut().for_each(|node| node.peers.clone_from(&peers));
        cluster.network = Some(network);
        Ok(cluster)
    }

    /// The value of `--peers` that lists all nodes.
    pub fn peers(&self) -> String {
        self.nodes.iter().map(Node::as_peer).collect::<Vec<_>>().join(",")
    }

    /// Adds a node that joins the cluster when it is started.
    pub fn add_node(&mut self) -> Result<&mut Node> {
        let id = self.nodes.iter().map(|node| node.id).max().unwrap_or_default() + 1;
        let peers = self.peers();
        let directory = self
            .directory
            .as_ref()
            .context("the cluster has no directory")?
            .path()
            .join(format!("node-{id}"));
        let mut node = Node::new(id, free_ports(1)?[0], directory, peers);
        node.arguments.push("--join".to_owned());
        if let Some(network) = &mut self.network {
            node.location = network.add()?;
            node.arguments.push("--insecure".to_owned());
        }
        self.nodes.push(node);
        self.nodes.last_mut().context("the new node is missing")
    }

    /// Starts a cluster and waits until all nodes are ready.
    pub async fn start(nodes: usize) -> Result<Self> {
        let mut cluster = Self::new(nodes)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// The cluster's temporary directory. Tests can put their own files in it.
    pub fn directory(&self) -> Result<&Path> {
        Ok(self.directory.as_ref().context("the cluster has no directory")?.path())
    }

    /// Waits until every running node is ready.
    pub async fn wait_ready(&mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|n| n.is_running()) {
            node.wait_ready().await?;
        }
        Ok(())
    }

    /// Creates a client that knows all nodes and tries the node at index `first` first.
    pub fn client(&self, first: usize) -> Result<Client> {
        let count = self.nodes.len();
        let addresses: Vec<String> = (0..count).map(|i| self.nodes[(first + i) % count].address()).collect();
        let options = ClientOptions { entropy: Arc::new(FirstAddressEntropy), ..self.options.clone() };
        Ok(Client::new(&addresses, options)?)
    }

    /// Creates a client that knows only one node.
    pub fn client_of(&self, node: usize) -> Result<Client> {
        Ok(Client::new(&[self.nodes[node].address()], self.options.clone())?)
    }

    /// The client addresses of the running nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| node.is_running()).map(Node::address).collect()
    }

    /// Runs `quorate cluster …` against the running nodes.
    pub async fn command(&self, arguments: &[&str]) -> Result<CommandOutput> {
        let nodes = self.addresses().join(",");
        run(&[&["cluster"], arguments, &["--nodes", &nodes]].concat()).await
    }

    /// Runs `quorate cluster …` and checks that it succeeds.
    pub async fn run_command(&self, arguments: &[&str]) -> Result<()> {
        let output = self.command(arguments).await?;
        ensure!(
            output.code == Some(0),
            "`cluster {}`: {}{}",
            arguments.join(" "),
            output.stdout,
            output.stderr
        );
        Ok(())
    }

    /// Runs `quorate cluster …` and checks that it exits with `code` and prints `reason` to standard error.
    pub async fn expect_refusal(&self, arguments: &[&str], code: i32, reason: &str) -> Result<()> {
        let output = self.command(arguments).await?;
        let as_expected = output.code == Some(code) && output.stderr.contains(reason);
        ensure!(
            as_expected,
            "`cluster {}` exited with {:?}: {}",
            arguments.join(" "),
            output.code,
            output.stderr
        );
        Ok(())
    }

    /// Fetches the cluster status from a running node.
    pub async fn status(&self) -> Result<StatusResponse> {
        let running = self.nodes.iter().position(Node::is_running).context("no node is running")?;
        Ok(self.client(running)?.serving_status().await?)
    }

    /// Waits until the node at index `asked` advises this action for the nodes with these IDs.
    pub async fn wait_for_step(&self, asked: usize, action: Action, nodes: &[u64]) -> Result<()> {
        let client = self.client_of(asked)?;

        wait_until("the next step", async || {
            let step = client.status().await?.next_step.context("there is no step")?;
            ensure!(step.action() == action && step.nodes == nodes, "{step:?}");
            Ok(())
        })
        .await
    }

    /// Waits until a running node leads the default virtual host, and returns its index.
    pub async fn leader(&self) -> Result<usize> {
        wait_until("a running leader", async || {
            let status = self.status().await?;
            let group = group(&status, DEFAULT_GROUP)?;
            let leader = self.nodes.iter().position(|n| n.id == group.leader && n.is_running());
            leader.with_context(|| format!("node {} leads in term {}", group.leader, group.term))
        })
        .await
    }

    /// Returns the indexes of the running nodes that do not lead the default virtual host.
    pub async fn followers(&self) -> Result<Vec<usize>> {
        let leader = self.leader().await?;
        Ok((0..self.nodes.len()).filter(|i| *i != leader && self.nodes[*i].is_running()).collect())
    }

    /// Creates a topic, and a queue with the same name that receives all of its messages.
    pub async fn create_subscribed_topic(&self, name: &str) -> Result<()> {
        let client = self.client(0)?;
        client.create_topic(name, Default::default()).await?;
        client.create_queue(name, Default::default(), &[(name, "#")]).await?;
        Ok(())
    }

    /// Fetches the message counters of a queue.
    pub async fn counters(&self, queue: &str) -> Result<QueueCounters> {
        let running = self.nodes.iter().position(Node::is_running).context("no node is running")?;
        let described = self.client(running)?.describe_queue(queue).await?;
        described.stats().counters.context("the queue has no counters")
    }

    /// Waits until every group has all its voters (its replica count, or one per node in a smaller cluster) and all its
    /// replicas have the same state.
    pub async fn wait_converged(&self) -> Result<StatusResponse> {
        wait_until("all replicas to be voters with the same state", async || {
            let status = self.status().await?;
            let nodes: BTreeSet<u64> = self.nodes.iter().map(|n| n.id).collect();
            for group in &status.groups {
                let voters =
                    group.replicas.iter().filter(|r| matches!(r.role(), Role::Leader | Role::Follower));
                let voters: BTreeSet<u64> = voters.map(|r| r.node).collect();
                let target: BTreeSet<u64> = group.target_voters.iter().copied().collect();
                ensure!(voters == target, "group {} has the voters {voters:?}", group.id);
                let is_large_system_group = group.id == 0 && nodes.len() >= 5;
                let replicas = if is_large_system_group { 5 } else { group.required_replicas.max(3) };
                let is_complete = target.len() == nodes.len().min(usize::try_from(replicas)?);
                ensure!(
                    is_complete && target.is_subset(&nodes),
                    "group {} has the target voters {target:?}",
                    group.id
                );
                let states: BTreeSet<(u64, u64)> =
                    group.replicas.iter().map(|r| (r.applied_index, r.state_hash)).collect();
                ensure!(states.len() == 1, "group {} has the states {states:x?}", group.id);
            }
            Ok(status)
        })
        .await
    }

    /// Waits until every group has this version of the state machine.
    pub async fn wait_for_machine_version(&self, version: u32) -> Result<()> {
        wait_until(&format!("version {version} of the state machine"), async || {
            for group in self.status().await?.groups {
                ensure!(group.machine_version == version, "group {} has {}", group.id, group.machine_version);
            }
            Ok(())
        })
        .await
    }

    /// Ends the test: restarts stopped nodes, then checks that replicas converge, queue counters add up and no
    /// node panicked.
    pub async fn finish(mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|n| !n.is_running()) {
            node.start()?;
        }
        self.wait_ready().await?;
        self.wait_converged().await?;
        for queue in self.client(0)?.queues().await? {
            let counters = queue.stats().counters.context("the queue has no counters")?;
            ensure!(
                adds_up(&counters),
                "rule 9: the counters of {} do not add up: {counters:?}",
                queue.name()
            );
        }
        for node in &self.nodes {
            ensure!(!node.log().contains("panicked at"), "node {} panicked", node.id);
        }
        self.finished = true;
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        for node in &self.nodes {
            let log = node.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            eprintln!("--- the end of the log of node {} ---\n{tail}", node.id);
        }
        if let Some(directory) = self.directory.take() {
            eprintln!("--- data and logs are in {} ---", directory.keep().display());
        }
    }
}

/// Finds a group in a cluster status.
pub fn group(status: &StatusResponse, id: u64) -> Result<&Group> {
    status.groups.iter().find(|g| g.id == id).with_context(|| format!("group {id} is not known yet"))
}

/// Checks rule 9 (conservation): every routed message is either still in the queue or counted as removed.
fn adds_up(counters: &QueueCounters) -> bool {
    let retained = counters.ready + counters.leased + counters.delayed + counters.dead;
    counters.routed
        == retained
            + counters.acked
            + counters.expired
            + counters.dead_lettered
            + counters.dropped
            + counters.purged
}

#[test]
fn counters_with_a_lost_message_do_not_add_up() {
    let balanced =
        QueueCounters { routed: 5, ready: 1, leased: 1, acked: 2, dropped: 1, ..QueueCounters::default() };
    assert!(adds_up(&balanced));
    assert!(!adds_up(&QueueCounters { acked: 1, ..balanced }));
}
