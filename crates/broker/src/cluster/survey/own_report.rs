//! The report of a node that is not halted.

use super::{ClusterView, KeptLog, NodeReport, ReplicaReport, ReportSource};
use crate::cluster::identity::Identity;
use futures::future::BoxFuture;
use quorate_consensus::recovery::GroupRecovery;
use quorate_consensus::{Group, Registry, StartError};
use quorate_machine::{Machine, System};
use quorate_storage::Storage;
use quorate_types::GroupId;
use std::collections::BTreeMap;

/// Reports the replicas of a node that serves, or is about to.
pub(crate) struct OwnReplicas {
    pub(crate) identity: Identity,
    pub(crate) storage: Storage,
    /// `None` until the node has found its cluster.
    pub(crate) registry: Option<Registry>,
}

impl ReportSource for OwnReplicas {
    fn report(&self) -> BoxFuture<'_, NodeReport> {
        Box::pin(async move {
            let mut replicas = self.read_logs();
            let is_starting = self.is_starting(&replicas);

            // The voters of a replica that does not run are read from its log, which takes too long for all groups.
            if let Some(registry) = self.registry.as_ref().filter(|_| !is_starting) {
                for (id, replica) in &mut replicas {
                    replica.voters = registry.voter_sets(*id).await.unwrap_or_default();

                    if let Some(group) = registry.group(*id) {
                        replica.is_leader = group.leading_term().is_some();
                        replica.written = group.read(Machine::now);
                    }
                }
            }

            let bare = NodeReport::of(&self.identity);
            let view = self.view(replicas.get(&GroupId::SYSTEM)).await.filter(|view| !view.nodes.is_empty());
            NodeReport { is_starting, replicas, view: view.unwrap_or(bare.view), ..bare }
        })
    }

    fn forecast<'a>(&'a self, groups: &'a [GroupId]) -> BoxFuture<'a, Result<NodeReport, StartError>> {
        Box::pin(async move {
            let mut report = self.report().await;

            for &id in groups {
                let Some(ReplicaReport { is_diverged, .. }) = report.replicas.remove(&id) else { continue };
                let running = self.registry.as_ref().and_then(|registry| registry.group(id));
                let part = GroupRecovery::forecast(&self.storage, id, running).await;
                let Some(part) = part.map_err(|source| StartError::Storage { group: id, source })? else {
                    continue;
                };

                let KeptLog { replica, view } = KeptLog::read(&self.storage.group(id), &part).await?;
                report.replicas.insert(id, ReplicaReport { is_diverged, ..replica });
                report.view = view.unwrap_or(report.view);
            }
            Ok(report)
        })
    }

    fn cluster_version(&self) -> Option<u32> {
        Some(self.registry.as_ref()?.group(GroupId::SYSTEM)?.read(Machine::version))
    }
}

impl OwnReplicas {
    /// Describes the replicas as far as that needs no read from the disk.
    fn read_logs(&self) -> BTreeMap<GroupId, ReplicaReport> {
        let diverged =
            self.registry.as_ref().map(|registry| registry.diverged().borrow().clone()).unwrap_or_default();
        let read = |id| {
            let log = self.storage.group(id);
            let replica = ReplicaReport {
                last: log.last()?,
                catch_up_target: log.catch_up_target(),
                is_diverged: diverged.contains(&id),
                ..ReplicaReport::default()
            };
            Some((id, replica))
        };
        let mut replicas: BTreeMap<_, _> = self.storage.groups().into_iter().filter_map(read).collect();

        for entry in self.storage.log().damaged() {
            if let Some(replica) = replicas.get_mut(&entry.group) {
                replica.damaged_entries += 1;
                replica.lost_entries += u64::from(self.storage.log().is_lost(&entry));
            }
        }
        replicas
    }

    /// Whether a replica does not run yet, and needs nothing but time.
    fn is_starting(&self, replicas: &BTreeMap<GroupId, ReplicaReport>) -> bool {
        let is_running = |id| self.registry.as_ref().is_some_and(|registry| registry.group(id).is_some());
        let is_placed = |id| {
            id == GroupId::SYSTEM
                || self.read_system(|system| system.has_replica_on(id, self.identity.node)) == Some(true)
        };

        replicas.iter().any(|(id, replica)| {
            !is_running(*id) && !replica.is_diverged && replica.damaged_entries == 0 && is_placed(*id)
        })
    }

    /// Without a majority, a restarted replica applies nothing after its checkpoint. A recovery would use its whole log.
    async fn view(&self, replica: Option<&ReplicaReport>) -> Option<ClusterView> {
        let registry = self.registry.as_ref()?;
        let last = replica?.last.index;
        let is_current = |group: Group| *group.applied().borrow() >= last;
        if registry.group(GroupId::SYSTEM).is_some_and(is_current) {
            return self.read_system(ClusterView::of);
        }

        let log = GroupRecovery::unverified(&self.storage, GroupId::SYSTEM).await?;
        log.newest_state().await.ok()?.system().map(ClusterView::of)
    }

    fn read_system<R>(&self, query: impl FnOnce(&System) -> R) -> Option<R> {
        self.registry.as_ref()?.group(GroupId::SYSTEM)?.read(|machine| machine.system().map(query))
    }
}
