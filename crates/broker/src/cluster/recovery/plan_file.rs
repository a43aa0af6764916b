//! The forms of a [`Plan`] on the disk, between nodes and in the API.

use super::plan::{GroupPlan, Outcome, Plan};
use crate::cluster::identity::Identity;
use quorate_storage::{Disk, NewerFormat, StorageError, check_file_format, file};
use quorate_types::{GroupId, NodeId};
use quorate_wire::v1;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

/// The file in the data directory that holds the last plan in which the node was a survivor.
const PATH: &str = "recovery";
/// The format version of an encoded plan.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Versioned<P> {
    version: u32,
    plan: P,
}

/// Why this binary cannot read a plan that another version has made.
#[derive(Debug, Error)]
pub(super) enum PlanFormatError {
    #[error("it has format {0}")]
    Version(u32),
    #[error(transparent)]
    Content(#[from] serde_json::Error),
}

impl Plan {
    /// Checks that this binary can read the stored plan. A node that ignored a plan could serve in the middle of a recovery.
    ///
    /// # Errors
    /// If a newer version has stored it.
    pub(crate) async fn check_format(disk: &dyn Disk) -> Result<(), NewerFormat> {
        check_file_format(disk, PATH, Self::decode).await
    }

    /// The stored plan. `None` if the file is missing or damaged. Other survivors have the plan too.
    pub(crate) async fn read(disk: &dyn Disk) -> Option<Self> {
        let bytes = file::read_checked(disk, PATH).await;
        let bytes =
            bytes.inspect_err(|error| tracing::warn!(%error, "cannot read the last recovery")).ok()??;

        Self::decode(&bytes).ok()
    }

    /// Commits the node to this plan. Durable on return.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn store(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        file::replace_checked(disk, PATH, &self.encode()).await
    }

    /// Whether the node of this identity has yet to apply the plan.
    pub(crate) fn is_pending_for(&self, identity: &Identity) -> bool {
        identity.cluster == Some(self.from) && self.survivors.contains(&identity.voter())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        // All keys are numbers, so a plan always has a JSON form.
        serde_json::to_vec(&Versioned { version: VERSION, plan: self }).unwrap_or_default()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, PlanFormatError> {
        let Versioned { version, plan: IgnoredAny } = serde_json::from_slice(bytes)?;
        if version != VERSION {
            return Err(PlanFormatError::Version(version));
        }

        Ok(serde_json::from_slice::<Versioned<Self>>(bytes)?.plan)
    }

    pub(super) fn to_proto(&self, is_done: bool) -> v1::RecoverResponse {
        v1::RecoverResponse {
            cluster_id: self.from.to_string(),
            new_cluster_id: if is_done { self.to.cluster.to_string() } else { String::new() },
            lost: numbers(&self.lost),
            survivors: self.survivors.iter().map(|voter| voter.node.get()).collect(),
            promoted: numbers(&self.promoted),
            rebuilt: numbers(&self.rebuilt),
            groups: self.groups.iter().map(|(id, group)| self.group_to_proto(*id, group, is_done)).collect(),
        }
    }

    fn group_to_proto(&self, id: GroupId, group: &GroupPlan, is_done: bool) -> v1::RecoveredGroup {
        use v1::RecoveryOutcome as Kind;

        let replica = group.replica.clone().unwrap_or_default();
        let outcome = match group.outcome {
            Outcome::Kept => Kind::Kept,
            Outcome::TakenBack => Kind::TakenBack,
            Outcome::Empty => Kind::Empty,
        };

        v1::RecoveredGroup {
            id: id.get(),
            vhost: group.vhost.clone(),
            outcome: outcome.into(),
            source: group.source.node.get(),
            last_index: replica.last.index,
            written_ms: replica.written.get(),
            damaged_entries: replica.damaged_entries,
            cut_entries: replica.cut_entries,
            has_lost_writes: replica.has_lost_writes,
            is_diverged: replica.is_diverged,
            is_unlisted: group.is_unlisted,
            unusable: numbers(&(&group.unusable - &self.rebuilt)),
            is_verified: is_done,
        }
    }
}

fn numbers(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.get()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::identity::Lineage;
    use crate::cluster::survey::fixture::{nodes, released_replica};
    use quorate_types::{ClusterId, Voter};

    fn released() -> Plan {
        let group = |outcome| GroupPlan {
            vhost: "shop".to_owned(),
            is_unlisted: true,
            open_revision: Some(4),
            outcome,
            source: Voter::from(1),
            replica: Some(released_replica()),
            term: 6,
            voters: [Voter::from(1)].into(),
            hosts: nodes(&[1]),
            unusable: nodes(&[4]),
        };
        let groups = [Outcome::Kept, Outcome::TakenBack, Outcome::Empty].map(group);

        Plan {
            from: ClusterId::new(1),
            to: Lineage { cluster: ClusterId::new(2), former: vec![ClusterId::new(1)] },
            lost: nodes(&[2, 3]),
            survivors: [1, 4, 5].map(Voter::from).into(),
            promoted: nodes(&[1]),
            salvaged: nodes(&[4]),
            rebuilt: nodes(&[5]),
            groups: (0..).map(GroupId::new).zip(groups).collect(),
        }
    }

    quorate_fuzz::frozen_format!(
        recovery_plan,
        write: || released().encode(),
        read: |bytes| assert_eq!(Plan::decode(bytes).unwrap(), released()),
    );
}
