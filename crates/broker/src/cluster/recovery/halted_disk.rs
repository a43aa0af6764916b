//! [`HaltedDisk`]: reads the replicas of a halted node, and applies a plan to them.

use super::Plan;
use super::plan::{GroupPlan, Outcome};
use crate::cluster::survey::{ClusterView, KeptLog, NodeReport, ReplicaReport};
use bytes::Bytes;
use quorate_consensus::StartError;
use quorate_consensus::recovery::{GroupRecovery, NewTerm};
use quorate_machine::{Envelope, Op, Origin, SystemOp, VhostOp, entry};
use quorate_storage::{DiscardedEntries, Storage, StorageError};
use quorate_types::{GroupId, Millis, Voter, simulation};
use std::collections::BTreeMap;

/// The replicas of a node that runs no group.
pub(crate) struct HaltedDisk {
    storage: Storage,
    is_salvaged: bool,
    usable_parts: BTreeMap<GroupId, GroupRecovery>,
    replicas: BTreeMap<GroupId, ReplicaReport>,
    view: Option<ClusterView>,
}

impl HaltedDisk {
    /// Verifies every log, and changes none. `salvage` is the result of [`Storage::salvage`], if that has opened the storage.
    ///
    /// # Errors
    /// If the disk fails, or the state of a group cannot be read.
    pub(crate) async fn inspect(
        storage: Storage,
        salvage: Option<DiscardedEntries>,
    ) -> Result<Self, StartError> {
        let mut disk = Self {
            storage,
            is_salvaged: salvage.is_some(),
            usable_parts: BTreeMap::new(),
            replicas: BTreeMap::new(),
            view: None,
        };

        let discarded = salvage.unwrap_or_default();
        let diverged = disk.storage.diverged_groups().await;
        let diverged = diverged.map_err(|source| StartError::Storage { group: GroupId::SYSTEM, source })?;
        for id in disk.storage.groups() {
            disk.inspect_group(id, discarded.get(&id).copied().unwrap_or_default(), diverged.contains(&id))
                .await?;
        }
        Ok(disk)
    }

    /// Completes a report that has only the node's identity.
    pub(crate) fn describe(&self, bare: NodeReport) -> NodeReport {
        NodeReport { replicas: self.replicas.clone(), view: self.view.clone().unwrap_or(bare.view), ..bare }
    }

    /// Makes the replicas of the survivor `me` continue as planned. Durable on return, and may be repeated. `now` is the wall clock.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn apply(mut self, plan: &Plan, me: Voter, now: Millis) -> Result<(), StorageError> {
        if self.is_salvaged {
            self.storage.accept_salvage().await?;
        }

        let held = self.storage.groups();
        for id in &held {
            self.tidy_replica(*id, plan.groups.get(id), me).await?;
        }

        let mut targets = BTreeMap::new();
        for (id, group) in &plan.groups {
            let term = NewTerm { term: group.term, me };
            if group.source == me {
                term.begin(&self.storage.group(*id), &group.voters, first_batch(plan, *id, group, now))
                    .await?;
            } else if held.contains(id) {
                term.vote(&self.storage.group(*id)).await?;
            } else {
                continue;
            }
            targets.insert(*id, term.catch_up_target());
        }

        if !simulation::bug_enabled("any replica may lead after a recovery") {
            self.storage.set_catch_up_targets(&targets).await?;
        }
        Ok(())
    }

    async fn inspect_group(
        &mut self,
        id: GroupId,
        discarded: u64,
        is_diverged: bool,
    ) -> Result<(), StartError> {
        let failed = |source| StartError::Storage { group: id, source };
        let Some(part) = GroupRecovery::plan(&self.storage, id, discarded).await.map_err(failed)? else {
            return Ok(());
        };

        let KeptLog { replica, view } = KeptLog::read(&self.storage.group(id), &part).await?;
        if view.is_some() {
            self.view = view;
        }

        self.replicas.insert(id, ReplicaReport { has_lost_writes: self.is_salvaged, is_diverged, ..replica });
        self.usable_parts.insert(id, part);
        Ok(())
    }

    /// Repairs, stops or deletes a replica as its group needs. `group` is `None` for a deleted virtual host.
    async fn tidy_replica(
        &mut self,
        id: GroupId,
        group: Option<&GroupPlan>,
        me: Voter,
    ) -> Result<(), StorageError> {
        let (Some(group), Some(part)) = (group, self.usable_parts.remove(&id)) else {
            return self.delete(id).await;
        };

        if group.source == me {
            if group.replica.is_none() {
                return self.delete(id).await;
            }
            self.repair(part).await?;
            self.storage.unmark_diverged(id).await
        } else if !group.unusable.contains(&me.node) {
            Ok(())
        } else if group.outcome == Outcome::Kept {
            // A majority has all confirmed entries without this replica.
            simulation::reached("recovery replaced an unusable replica");
            self.delete(id).await
        } else {
            // The replica never runs again, but a later recovery can still use it.
            self.repair(part).await?;
            self.storage.mark_diverged(id).await
        }
    }

    /// An intact log stays as it is, so that the other replicas can catch up without a snapshot.
    async fn repair(&self, part: GroupRecovery) -> Result<(), StorageError> {
        let is_intact = !self.is_salvaged && part.lost_blocks.is_empty() && part.cut_entries == 0;

        if is_intact { Ok(()) } else { part.repair().await }
    }

    async fn delete(&self, id: GroupId) -> Result<(), StorageError> {
        self.storage.remove_group(id).await?;
        self.storage.unmark_diverged(id).await
    }
}

/// The operations with which a group continues. They are part of its log before it starts, so no link can run first.
fn first_batch(plan: &Plan, id: GroupId, group: &GroupPlan, now: Millis) -> Bytes {
    let mut ops: Vec<Op> = Vec::new();
    if id == GroupId::SYSTEM {
        ops.push(SystemOp::Recover(plan.recovered_cluster()).into());
    } else {
        // The log may end before the virtual host was opened.
        ops.extend(group.open_revision.map(|revision| VhostOp::Open { revision }.into()));

        // A restore begins its own timeline when it ends.
        let is_restoring = group.open_revision.is_none() && !group.is_unlisted;
        if group.outcome != Outcome::Kept && !is_restoring {
            ops.push(VhostOp::BeginTimeline { at: now }.into());
        }
        ops.push(VhostOp::PauseLinks.into());
    }

    // This timestamp leaves the log time as it is.
    let envelopes: Vec<Envelope> =
        ops.into_iter().map(|op| Envelope { origin: Origin::Unnumbered, op }).collect();
    entry::encode_parts(Millis::new(0), &envelopes, &[])
}
