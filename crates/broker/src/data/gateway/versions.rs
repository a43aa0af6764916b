//! The *version of the cluster*: that of the system group, which all nodes support. Every other group follows it.

use super::{Gateway, LocalGroup};
use crate::cluster::node_version::{VERSION_IF_UNNAMED, version_of_peer};
use crate::data::group_version::upgrading;
use quorate_machine::{Machine, Op, VhostOp};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use tokio::time::{Instant, timeout_at};

impl Gateway {
    /// The version of the cluster, as far as the local replica knows it.
    pub(crate) fn cluster_version(&self) -> u32 {
        self.local_group(GroupId::SYSTEM).map_or(Machine::VERSION_FIRST, |system| system.version.get())
    }

    /// Checks that the cluster can restore a backup that was made at `version`.
    ///
    /// # Errors
    /// `UPGRADING` if the backup is newer than the cluster; otherwise as [`Self::caught_up_replica`].
    pub(crate) async fn check_backup_version(&self, version: u32) -> Result<(), Refusal> {
        // Versions 1 and 2 have the same rows.
        if version <= VERSION_IF_UNNAMED || self.has_reached(version, self.deadline()).await? {
            return Ok(());
        }
        Err(upgrading("the backup is from a newer release than the cluster"))
    }

    /// Checks that a node which registers can apply the entries of the cluster.
    ///
    /// # Errors
    /// `UPGRADING` if its binary is older.
    pub(crate) fn check_node_version(&self, node: NodeId, named: u32) -> Result<(), Refusal> {
        let needed = self.cluster_version();
        if version_of_peer(named) >= needed {
            return Ok(());
        }

        let text = format!(
            "node {node} runs a release that lacks version {needed} of the state machine, which the cluster uses: run quorate {} there",
            env!("CARGO_PKG_VERSION")
        );
        Err(Refusal::new(Reason::Upgrading, text))
    }

    /// Waits until the leader has raised a group to the version of the cluster, if an operation needs that.
    ///
    /// A virtual host is raised before it opens, so that its first client or its restore already gets the newest rules.
    ///
    /// # Errors
    /// `NO_QUORUM` if the raise takes until the deadline.
    pub(crate) async fn wait_for_raise(
        &self,
        op: &Op,
        local: &LocalGroup,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let version = local.version.get();
        if version == Machine::VERSION {
            return Ok(());
        }

        let needed = match op {
            Op::Vhost(VhostOp::Open { .. }) => self.cluster_version(),
            _ => op.since(),
        };
        // Versions 1 and 2 have the same rules, and a leader of release 0.1.0 raises no group while a replica is down.
        if needed <= version.max(VERSION_IF_UNNAMED) || !self.has_reached(needed, deadline).await? {
            return Ok(());
        }

        // A follower would otherwise learn only from the next heartbeat that the raise is committed.
        let mut applied = self.caught_up_replica(local.group.id(), deadline).await?.applied();
        while local.version.get() < needed {
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                let text = format!(
                    "group {} has not switched to the version of the cluster yet: retry",
                    local.group.id()
                );
                return Err(Refusal::new(Reason::NoQuorum, text));
            }
        }
        Ok(())
    }

    /// Whether the cluster has this version or a newer one. A lagging replica does not cause a wrong answer.
    async fn has_reached(&self, version: u32, deadline: Instant) -> Result<bool, Refusal> {
        if version > self.cluster_version() {
            self.caught_up_replica(GroupId::SYSTEM, deadline).await?;
        }
        Ok(version <= self.cluster_version())
    }
}
