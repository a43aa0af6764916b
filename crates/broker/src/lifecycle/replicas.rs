//! Starts, stops and deletes this node's replicas, following the placement that the system group records.

use super::failure::{Failure, FailureSignal};
use crate::admin::cluster::drain::end_drain;
use crate::cluster::halt::Halt;
use crate::cluster::identity::Identity;
use crate::cluster::serving::Serving;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::leader::LeaderTasks;
use quorate_consensus::{Registry, StartError, spawn_supervised};
use quorate_journal::Journal;
use quorate_machine::Placement;
use quorate_storage::Storage;
use quorate_types::{GroupId, Voter};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before a failed action is retried.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// When a group leaves this node, its consumers get this long to detach and have the detach committed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts, stops and deletes the replicas of this node.
#[derive(Clone)]
pub(super) struct Replicas {
    pub(super) gateway: Gateway,
    pub(super) serving: Serving,
    pub(super) journal: Arc<Journal>,
    pub(super) registry: Registry,
    pub(super) storage: Storage,
    pub(super) state: ClusterState,
    pub(super) leader_tasks: Arc<LeaderTasks>,
    pub(super) failure: FailureSignal,
}

impl Replicas {
    /// Starts one group with its data plane and leader tasks. `first_voters` is needed only for a new group.
    ///
    /// # Errors
    /// `Damaged` until other nodes have repaired the group's log, and `Stopping` during a shutdown. After any other
    /// error, the node must stop.
    async fn start(&self, id: GroupId, first_voters: Option<Vec<Voter>>) -> Result<(), StartError> {
        let group = self.registry.start_group(id, first_voters).await?;
        self.gateway.add_group(group.clone());
        spawn_supervised("leader tasks", Arc::clone(&self.leader_tasks).run(group));
        Ok(())
    }

    /// Starts group 0, without which the node can serve nothing. If its log is damaged, waits until the other nodes have repaired it.
    ///
    /// # Errors
    /// When consensus cannot start the group. The node must stop.
    pub(super) async fn start_system(&self, identity: &Identity) -> Result<(), StartError> {
        // A list without this node initializes nothing. It names the sources of a repair, if the damage hides the membership.
        let others = identity.nodes.iter().filter(|record| record.node != self.gateway.me().node);
        let known = if identity.is_founder() { Vec::from_iter(&identity.first) } else { others.collect() };
        let first_voters = Some(Vec::from_iter(known.iter().map(|record| record.voter())));

        let diverged = self.storage.diverged_groups().await;
        for group in diverged.map_err(|source| StartError::Storage { group: GroupId::SYSTEM, source })? {
            self.registry.report_divergence(group);
        }

        let mut is_logged = false;
        loop {
            match self.start(GroupId::SYSTEM, first_voters.clone()).await {
                Err(error @ StartError::Damaged(_)) => {
                    if !is_logged {
                        tracing::error!(%error, "waiting for another node to repair the damaged entries before serving");
                    }
                    is_logged = true;
                    sleep(RETRY_AFTER).await;
                }
                result => return result,
            }
        }
    }

    /// Starts and stops replicas whenever the placement changes, until the node stops or is removed from the cluster.
    ///
    /// # Errors
    /// When a group cannot start.
    pub(super) async fn follow_placement(&self) -> Result<(), StartError> {
        let (mut state, me) = (self.state.clone(), self.gateway.me());
        let mut caught_up = pin!(self.catch_up());
        let (mut is_current, mut is_applied) = (false, true);
        let mut diverged = self.registry.diverged();
        loop {
            diverged.mark_unchanged();
            self.stop_diverged().await?;
            self.serving.set_standby(self.state.is_standby(me.node));

            let view = self.state.read(|s| {
                let placements =
                    s.groups().into_iter().filter(|placement| s.has_replica_on(placement.group, me.node));
                let is_removed = s.removed_incarnation(me.node) == Some(me.incarnation);
                (!s.nodes().is_empty()).then(|| (placements.collect::<Vec<_>>(), is_removed))
            });
            if let Some((placements, is_removed)) = view.flatten() {
                if is_removed {
                    self.failure.halt(Halt::Removed).await;
                    return Ok(());
                }
                is_applied = self.apply_placement(&placements, is_current).await?;
                self.resume_after_drain();
            }
            tokio::select! {
                biased;
                () = self.gateway.stopping().cancelled() => return Ok(()),
                () = &mut caught_up, if !is_current => {
                    is_current = true;
                    // A drain that is still recorded was for the restart that has just finished, so end it.
                    if self.state.is_draining(me.node) {
                        spawn_supervised("end of drain", self.clone().end_own_drain());
                    }
                }
                Ok(()) = diverged.changed() => {}
                is_running = state.wait_for_change() => if !is_running { return Ok(()) },
                () = sleep(RETRY_AFTER), if !is_applied => {}
            }
        }
    }

    fn has_diverged(&self, id: GroupId) -> bool {
        self.registry.diverged().borrow().contains(&id)
    }

    /// Stops the replicas that have diverged. They keep their data, and do not start again until the node is rebuilt.
    async fn stop_diverged(&self) -> Result<(), StartError> {
        let diverged = self.registry.diverged().borrow().clone();
        for id in diverged.into_iter().filter(|id| self.registry.group(*id).is_some()) {
            tracing::error!(group = %id, "the state of this replica differs from that of the others; it stops and keeps its data. See `quorate cluster status`");
            self.storage
                .mark_diverged(id)
                .await
                .map_err(|source| StartError::Storage { group: id, source })?;

            if id == GroupId::SYSTEM {
                self.failure.fail(Failure::Restart(Halt::Diverged.reason()));
            }
            // The detaches of its consumers cannot be applied here, so do not wait for them.
            self.stop(id, Instant::now()).await;
        }
        Ok(())
    }

    /// Stops a replica. Its consumers can detach until `deadline`.
    async fn stop(&self, id: GroupId, deadline: Instant) {
        self.gateway.remove_moved_group(id, deadline).await;
        self.registry.stop_group(id).await;
    }

    /// Serves clients again if the drain has expired, or was undone through another node.
    fn resume_after_drain(&self) {
        if self.serving.is_draining() && !self.state.is_draining(self.gateway.me().node) {
            self.serving.resume();
        }
    }

    async fn end_own_drain(self) {
        let me = self.gateway.me().node;
        while let Err(refusal) = end_drain(&self.gateway, me).await {
            tracing::debug!(%refusal, "the drain of this node has not ended yet: retrying");
            if self.gateway.stopping().is_cancelled() || !self.state.is_draining(me) {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Waits until the local replica of group 0 has every entry that was committed before this node started.
    async fn catch_up(&self) {
        while self.gateway.caught_up_replica(GroupId::SYSTEM, self.gateway.deadline()).await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    /// Starts the groups in `placements`, which are placed on this node, and stops and deletes all others except group
    /// 0. Returns false if some of that must be retried later.
    ///
    /// `is_current` is true once [`Self::catch_up`] has finished. Until then the placement may be stale, so no group is
    /// created and no files are deleted: a group on this disk may have been placed here since.
    async fn apply_placement(&self, placements: &[Placement], is_current: bool) -> Result<bool, StartError> {
        let (on_disk, mut all_intact) = (self.storage.groups(), true);
        let mut wanted = BTreeSet::from([GroupId::SYSTEM]);
        for placement in placements {
            wanted.insert(placement.group);
            // With a stale placement, this node could create a group that has since moved elsewhere.
            let may_start = is_current || on_disk.binary_search(&placement.group).is_ok();
            if may_start
                && self.registry.group(placement.group).is_none()
                && !self.has_diverged(placement.group)
            {
                match self.start(placement.group, Some(placement.initial_voters.clone())).await {
                    Ok(()) => tracing::info!(group = %placement.group, "started the group's replica"),
                    Err(StartError::Stopping) => return Ok(true),
                    // Other nodes are repairing its log.
                    Err(StartError::Damaged(_)) => all_intact = false,
                    Err(error) => return Err(error),
                }
            }
        }
        for group in self.registry.groups() {
            let id = group.id();
            if !wanted.contains(&id) {
                tracing::info!(group = %id, "stopping the group's replica: it is no longer placed on this node");
                self.stop(id, Instant::now() + REMOVE_TIMEOUT).await;
            }
        }
        Ok((!is_current || self.delete_unwanted(&wanted).await) && all_intact)
    }

    /// Deletes the files of groups that are not in `wanted`, including leftovers from before a restart. Returns false
    /// if this must be retried.
    ///
    /// A group may have been placed here again while its replica was being stopped. The replica may then be a voter
    /// again, and other nodes rely on its log. So group 0 is read once more, now that no task writes to these files.
    /// That is sufficient, because a group gets files on this disk only through a placement that this node has seen.
    async fn delete_unwanted(&self, wanted: &BTreeSet<GroupId>) -> bool {
        let unwanted: Vec<GroupId> = self
            .storage
            .groups()
            .into_iter()
            .filter(|id| !wanted.contains(id) && !self.has_diverged(*id))
            .collect();
        if unwanted.is_empty() {
            return true;
        }
        if self.gateway.caught_up_replica(GroupId::SYSTEM, Instant::now() + REMOVE_TIMEOUT).await.is_err() {
            return false;
        }
        let me = self.gateway.me().node;
        let view = self.state.read(|system| {
            let is_here = |group: &GroupId| system.has_replica_on(*group, me);
            (unwanted.into_iter().partition::<Vec<_>, _>(is_here), system.groups())
        });
        let Some(((placed_again, departed), placements)) = view else { return false };
        for group in departed {
            tracing::info!(%group, "deleting the group's files");
            self.journal.remove_group(group);
            if let Err(error) = self.storage.remove_group(group).await {
                tracing::warn!(%group, %error, "the group's files were not deleted: the next start tries again");
            }
        }
        let is_deleted = |group: GroupId| placements.iter().all(|placement| placement.group != group);
        if let Err(error) = self.storage.forget_departed_groups(is_deleted).await {
            tracing::warn!(%error, "the records of deleted groups were not removed");
        }
        placed_again.is_empty()
    }
}
