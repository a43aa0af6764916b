//! The steps of the upgrade: the order in which nodes are upgraded, downgraded, killed and wiped, and the checks in between.

use super::checks::{check_administration, check_each_node};
use super::cluster::Version::{Newer, Older};
use super::cluster::{MixedCluster, NODES, Version};
use super::harness::wait_until;
use super::progress::say;
use super::traffic::Traffic;
use super::versions;
use anyhow::{Context, Result, ensure};
use quorate_client::{Message, PublisherOptions, Settings};
use quorate_machine::Machine;

/// Counts of the steps performed, for the summary.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) upgrades: usize,
    pub(crate) downgrades: usize,
    pub(crate) kills: usize,
    pub(crate) wipes: usize,
}

/// The upgrade of a cluster under load.
pub(crate) struct Scenario<'a> {
    pub(crate) mixed: &'a mut MixedCluster,
    pub(crate) traffic: &'a mut Traffic,
    /// The version of the state machine in the older binary.
    pub(crate) older_version: u32,
    /// The index of the node to which the cluster returns the leadership of the virtual host `/`.
    pub(crate) leader: usize,
    pub(crate) stats: Stats,
}

impl Scenario<'_> {
    /// Takes the cluster from three older nodes to three newer nodes, through each mixed state.
    pub(crate) async fn run(&mut self) -> Result<()> {
        let leader = self.leader;
        let first = (leader + 1) % usize::from(NODES);
        let second = (leader + 2) % usize::from(NODES);

        // One newer node, under an older leader. After the wipe it receives all data from that leader.
        self.restart(first, Newer).await?;
        self.check_mixed().await?;
        self.kill(leader, Older).await?;
        self.wipe(first).await?;

        // Two newer nodes, under an older leader. After the wipe it must read the rows and blocks that a newer node sends.
        self.restart(second, Newer).await?;
        self.check_mixed().await?;
        self.keep_down(leader).await?;
        self.wipe(leader).await?;

        // Two newer nodes, one of which leads.
        self.kill(second, Older).await?;
        self.restart(leader, Newer).await?;
        self.check_mixed().await?;
        self.kill(leader, Newer).await?;

        // One newer node, which leads. The older binary must then read what that leader has left behind in a crash.
        self.restart(first, Older).await?;
        self.check_mixed().await?;
        self.kill(leader, Older).await?;

        for index in [leader, first, second] {
            self.restart(index, Newer).await?;
        }
        self.check_upgraded().await
    }

    /// Stops a node cleanly, and starts it with the given version.
    async fn restart(&mut self, index: usize, version: Version) -> Result<()> {
        self.prepare_step().await?;
        self.mixed.stop_node(index).await?;

        self.start(index, version, "SIGTERM").await
    }

    /// Kills a node, and starts it with the given version once the other two confirm messages again.
    async fn kill(&mut self, index: usize, version: Version) -> Result<()> {
        self.send_sigkill(index).await?;
        self.traffic.wait_for_confirms(&self.mixed.cluster).await?;

        self.start(index, version, "SIGKILL").await
    }

    /// Restarts a node on an empty disk, and checks that it needs a snapshot.
    async fn wipe(&mut self, index: usize) -> Result<()> {
        self.fill_log().await?;
        let snapshots = self.mixed.snapshots_sent();

        self.send_sigkill(index).await?;
        self.mixed.cluster.nodes[index].wipe()?;
        self.stats.wipes += 1;

        self.start(index, self.mixed.versions()[index], "SIGKILL and the loss of its disk").await?;
        ensure!(self.mixed.snapshots_sent() > snapshots, "node {} caught up without a snapshot", index + 1);
        Ok(())
    }

    /// A node that is down may return with the older binary, so the newer nodes must not raise the version without it.
    async fn keep_down(&mut self, index: usize) -> Result<()> {
        self.send_sigkill(index).await?;
        versions::check_kept_without(&self.mixed.cluster, index, self.older_version).await?;

        self.start(index, Older, "SIGKILL and a long absence").await
    }

    async fn send_sigkill(&mut self, index: usize) -> Result<()> {
        self.prepare_step().await?;

        self.stats.kills += 1;
        self.mixed.cluster.nodes[index].kill().await
    }

    async fn start(&mut self, index: usize, version: Version, cause: &str) -> Result<()> {
        let previous = self.mixed.versions()[index];
        let role = if index == self.leader { "leader" } else { "follower" };
        let step = format!("node {} ({role}): {previous:?} to {version:?} after {cause}", index + 1);
        say!("{step}");

        self.mixed.start_node(index, version).await.with_context(|| step.clone())?;
        self.traffic.wait_for_confirms(&self.mixed.cluster).await.context(step)?;
        self.stats.upgrades += usize::from((previous, version) == (Older, Newer));
        self.stats.downgrades += usize::from((previous, version) == (Newer, Older));

        if self.mixed.versions().contains(&Older) {
            versions::check_kept(&self.mixed.cluster, self.older_version).await?;
        }
        versions::check_status(self.mixed).await
    }

    /// Makes sure that the traffic runs, and that the usual leader confirms it.
    async fn prepare_step(&mut self) -> Result<()> {
        self.traffic.keep_running()?;

        wait_until(&format!("node {} to lead", self.leader + 1), async || {
            self.mixed.hand_over_to(self.leader).await?;
            self.traffic.wait_for_confirms(&self.mixed.cluster).await?;

            ensure!(self.mixed.cluster.leader().await? == self.leader, "it has lost the leadership again");
            Ok(())
        })
        .await
    }

    /// Writes several times the threshold of a snapshot, so that the log no longer has its start. The load alone can be too small.
    async fn fill_log(&self) -> Result<()> {
        const MESSAGES: usize = 32;
        const MESSAGE_BYTES: usize = 256 << 10;

        let client = self.mixed.cluster.client(0)?;
        let publisher = client.publisher(PublisherOptions::default());
        client.create_topic("ballast", Settings::new()).await?;

        for _ in 0..MESSAGES {
            publisher.publish("ballast", Message::new(vec![0; MESSAGE_BYTES])).await?;
        }
        client.delete_topic("ballast").await?;
        self.mixed.wait_caught_up().await
    }

    /// Checks that operations work through each node while versions are mixed.
    async fn check_mixed(&mut self) -> Result<()> {
        let stage = format!("{:?}, led by node {}", self.mixed.versions(), self.leader + 1);
        let name = format!("mixed-{}", self.stats.kills);

        self.prepare_step().await?;
        check_each_node(self.mixed, &name).await.with_context(|| stage.clone())?;

        say!("{stage}: everything works");
        Ok(())
    }

    /// Checks that everything works after the last node was upgraded, and that no node can go back.
    async fn check_upgraded(&mut self) -> Result<()> {
        self.mixed.cluster.wait_for_machine_version(Machine::VERSION).await?;
        say!("all groups have version {} of the state machine", Machine::VERSION);

        if self.older_version < Machine::VERSION {
            versions::check_older_binary_is_refused(self.mixed, self.leader).await?;
            versions::check_older_binary_cannot_join(self.mixed, self.leader).await?;
            self.traffic.wait_for_confirms(&self.mixed.cluster).await?;
        }

        check_administration(&self.mixed.cluster).await?;
        check_each_node(self.mixed, "all-newer").await
    }
}
