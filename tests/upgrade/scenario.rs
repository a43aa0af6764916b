//! The steps of the upgrade: the order in which nodes are upgraded, downgraded and wiped, and the checks in between.

use super::checks::{check_administration, check_each_node};
use super::cluster::{Cluster, NODES, Version};
use super::load::Load;
use super::progress::{say, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Message, PublisherOptions, Settings};
use quorate_machine::Machine;
use std::collections::BTreeSet;

/// Counts of the steps performed, for the summary.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) upgrades: usize,
    pub(crate) downgrades: usize,
    pub(crate) wipes: usize,
    pub(crate) snapshots: usize,
    /// The versions that led while the cluster ran mixed versions.
    pub(crate) led_by: BTreeSet<Version>,
}

/// The upgrade of a cluster under load.
pub(crate) struct Scenario<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) loads: &'a mut [Load],
    pub(crate) stats: Stats,
}

impl Scenario<'_> {
    /// Takes the cluster from three older nodes to three newer nodes.
    pub(crate) async fn run(&mut self) -> Result<()> {
        self.cluster.wait_caught_up().await?;
        let leader = self.cluster.leader().await?;
        let first = (leader + 1) % usize::from(NODES);
        self.restart_node(first, Version::Newer, false).await?;
        self.check_mixed("one newer").await?;

        // A downgrade is possible as long as at least one node still runs the older version.
        self.restart_node(first, Version::Older, false).await?;
        self.restart_node(first, Version::Newer, false).await?;

        // A wiped newer node receives all data from an older leader.
        let second = self.elect_leader_with(Version::Older).await?;
        self.restart_node(first, Version::Newer, true).await?;
        self.restart_node(second, Version::Newer, false).await?;
        self.check_mixed("two newer").await?;

        let last = self.find_older_node()?;
        self.elect_leader_with(Version::Newer).await?;
        // The reverse: a wiped older node must read the rows and blocks that a newer leader sends.
        self.restart_node(last, Version::Older, true).await?;
        self.check_mixed("two newer, one of which leads").await?;

        // A newer leader is downgraded, so the older version must read the data that the newer one wrote.
        let leader = self.elect_leader_with(Version::Newer).await?;
        self.restart_node(leader, Version::Older, false).await?;
        self.check_mixed("one newer again").await?;
        self.restart_node(leader, Version::Newer, false).await?;
        self.restart_node(last, Version::Newer, false).await?;
        self.check_upgraded().await
    }

    /// Stops a node cleanly and starts it with the given version, on an empty disk if `wiped` is set.
    async fn restart_node(&mut self, index: usize, version: Version, wiped: bool) -> Result<()> {
        for load in self.loads.iter_mut() {
            load.ensure_running()?;
        }
        if wiped {
            self.fill_log().await?;
        }

        let previous = self.cluster.node_versions()[index];
        let disk = if wiped { ", on an empty disk" } else { "" };
        say!("node {}: {previous:?} to {version:?}{disk}", index + 1);
        let before = self.cluster.snapshots_sent()?;
        let restarted = self.cluster.restart(index, version, wiped).await;
        restarted.with_context(|| format!("node {}: {previous:?} to {version:?}{disk}", index + 1))?;
        let snapshots = self.cluster.snapshots_sent()? - before;
        ensure!(snapshots > 0 || !wiped, "wiped node {} caught up without a snapshot", index + 1);
        self.stats.snapshots += snapshots;
        self.stats.upgrades += usize::from((previous, version) == (Version::Older, Version::Newer));
        self.stats.downgrades += usize::from((previous, version) == (Version::Newer, Version::Older));
        self.stats.wipes += usize::from(wiped);
        Ok(())
    }

    /// Writes several times the threshold of a snapshot, so that the log no longer has its start. The load alone can be too small.
    async fn fill_log(&self) -> Result<()> {
        const MESSAGES: usize = 32;
        const MESSAGE_BYTES: usize = 256 << 10;

        let client = self.cluster.client()?;
        let publisher = client.publisher(PublisherOptions::default());
        client.create_topic("ballast", Settings::new()).await?;

        for _ in 0..MESSAGES {
            publisher.publish("ballast", Message::new(vec![0; MESSAGE_BYTES])).await?;
        }
        client.delete_topic("ballast").await?;
        self.cluster.wait_caught_up().await.map(drop)
    }

    /// Checks that operations work through each node while versions are mixed.
    async fn check_mixed(&mut self, stage: &str) -> Result<()> {
        let leader = self.cluster.leader().await?;
        let led_by = self.cluster.node_versions()[leader];
        check_each_node(self.cluster, &stage.replace([' ', ','], "-"))
            .await
            .with_context(|| stage.to_owned())?;
        say!("{stage}, led by node {} ({led_by:?}): everything works", leader + 1);
        self.stats.led_by.insert(led_by);
        Ok(())
    }

    /// Restarts leaders, without changing their version, until a node with the given version leads. Returns its index,
    /// because the cluster may balance its leaders again at any time.
    async fn elect_leader_with(&mut self, version: Version) -> Result<usize> {
        for _ in 0..2 * NODES {
            let leader = self.cluster.leader().await?;
            if self.cluster.node_versions()[leader] == version {
                return Ok(leader);
            }
            self.restart_node(leader, self.cluster.node_versions()[leader], false).await?;
        }
        anyhow::bail!("no node with the {version:?} version became leader")
    }

    fn find_older_node(&self) -> Result<usize> {
        self.cluster
            .node_versions()
            .iter()
            .position(|version| *version == Version::Older)
            .context("no node runs the older version")
    }

    /// Checks that everything works after the last node was upgraded.
    async fn check_upgraded(&mut self) -> Result<()> {
        let cluster = &mut *self.cluster;
        let newest = Machine::VERSION;
        wait_until(&format!("all groups to have version {newest} of the state machine"), async || {
            let versions = cluster.machine_versions().await?;
            ensure!(versions == BTreeSet::from([newest]), "the groups have the versions {versions:?}");
            Ok(())
        })
        .await?;
        check_administration(cluster).await?;
        check_each_node(cluster, "all-newer").await?;
        for load in self.loads.iter_mut() {
            load.ensure_running()?;
        }
        Ok(())
    }
}
