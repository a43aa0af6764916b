//! A test cluster in one process. Each node has its own runtime and simulated disks, and the network is in memory.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "test helpers fail by panicking")]
#![allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    reason = "shared by test binaries, each of which uses a part"
)]

pub mod batch;
pub mod net;
pub mod node;

use quorate_consensus::{ConsensusOptions, Group};
use quorate_types::{ClusterId, GroupId, Incarnation, NodeId, Voter};
use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

pub use batch::Publisher;
pub use net::MemoryNetwork;
pub use node::TestNode;

/// The group that all tests use.
pub const GROUP: GroupId = GroupId::new(1);
pub const CLUSTER: ClusterId = ClusterId::new(0xC1);

/// Timeout of [`until`]. Long enough for any election on a busy host; only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(60);

pub fn voter(node: u64, incarnation: u64) -> Voter {
    Voter { node: NodeId::new(node), incarnation: Incarnation::new(incarnation) }
}

/// Polls `check` until it returns a value. Panics after [`DEADLINE`].
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut check: impl FnMut() -> F) -> T {
    let mut interval = tokio::time::interval(Duration::from_millis(5));
    let waiting = async {
        loop {
            interval.tick().await;
            if let Some(found) = check().await {
                return found;
            }
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// The nodes of a test cluster, by node id.
pub struct Cluster {
    pub hub: MemoryNetwork,
    pub nodes: BTreeMap<u64, TestNode>,
    pub initial_voters: Vec<Voter>,
}

impl Cluster {
    /// Starts three nodes as the initial voters of the group.
    pub async fn start() -> Self {
        Self::start_on(MemoryNetwork::default()).await
    }

    pub async fn start_on(hub: MemoryNetwork) -> Self {
        Self::start_with(hub, node::options()).await
    }

    pub async fn start_with(hub: MemoryNetwork, options: ConsensusOptions) -> Self {
        let initial_voters: Vec<_> = (1..=3).map(|node| voter(node, 1)).collect();
        let mut nodes = BTreeMap::new();
        for me in &initial_voters {
            let mut node = TestNode::new(*me, hub.clone(), me.node.get());
            node.options = options.clone();
            nodes.insert(me.node.get(), node);
        }
        let mut cluster = Self { hub, nodes, initial_voters };
        for node in 1..=3 {
            cluster.boot(node).await;
        }
        cluster
    }

    /// Starts a node from its state on disk.
    pub async fn boot(&mut self, node: u64) {
        let initial_voters = self.initial_voters.clone();
        self.nodes.get_mut(&node).unwrap().boot(Some(initial_voters)).await;
    }

    pub fn group(&self, node: u64) -> Group {
        self.nodes[&node].group()
    }

    /// Waits for a leader that a majority acknowledges, and returns its node id.
    pub async fn leader(&self) -> u64 {
        until("one node leads", || async {
            for (number, node) in &self.nodes {
                let Some(group) = node.try_group() else { continue };
                if group.leadership().borrow().is_leader && group.read_index().await.is_ok() {
                    return Some(*number);
                }
            }
            None
        })
        .await
    }

    /// Returns the id of a running node that is not the leader.
    pub async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.nodes.iter().find(|(number, node)| **number != leader && node.try_group().is_some()).unwrap().0
    }

    /// Waits until all running replicas have applied the whole log, and returns their common state hash.
    pub async fn converge(&self) -> u64 {
        until("all replicas agree", || async {
            let running: Vec<Group> = self.nodes.values().filter_map(TestNode::try_group).collect();
            let states: Vec<_> = running.iter().map(|g| g.read(|m| (m.applied(), m.hash()))).collect();
            let last = running.iter().filter_map(|group| group.status().last_index).max();
            let (applied, hash) = *states.first()?;
            let agreed = states.iter().all(|state| *state == (applied, hash));
            (agreed && applied.map(|id| id.index) == last).then_some(hash)
        })
        .await
    }
}
