//! `quorate cluster recover`: restarts a cluster from the data of one node, after a majority of its disks was lost.

use crate::cluster::identity::{Identity, IdentityError};
use crate::environment::Environment;
use quorate_consensus::StartError;
use quorate_consensus::recovery::GroupRecovery;
use quorate_machine::{NamespaceView, System};
use quorate_storage::{OpenError, Storage, StorageError};
use quorate_types::{ClusterId, GroupId, Millis, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

/// The opened data directory of a stopped node, from which a cluster can be recovered. Until [`Recovery::run`] is
/// called, the directory is changed no more than by a normal start of the node.
pub struct Recovery {
    environment: Environment,
    identity: Identity,
    storage: Storage,
    plans: Vec<GroupRecovery>,
    groups: Vec<RecoverableGroup>,
    missing_groups: Vec<(GroupId, String)>,
}

/// A group that can be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoverableGroup {
    /// The ID of the group.
    pub id: GroupId,
    /// The group's namespace. Empty for the system group, and for a group that the system group does not list. The node
    /// deletes an unlisted group when it starts.
    pub namespace: String,
    /// Index of the last entry that is kept.
    pub last_index: u64,
    /// The timestamp of the newest kept entry. Newer messages of the group are lost. `None` if nothing was ever
    /// written.
    pub written: Option<Millis>,
    /// Number of entries whose message payloads are lost although the state still needs them.
    pub damaged_entries: usize,
    /// Number of entries that are discarded from the end of the log, because an entry is missing or unreadable.
    pub cut_entries: u64,
}

/// Why a cluster cannot be recovered from a data directory.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// The identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The directory never belonged to a cluster.
    #[error("the data directory never belonged to a cluster: check the path")]
    Empty,
    /// The data was moved elsewhere, because other nodes had agreed to rebuild this node.
    #[error("the data of this node was moved to its subdirectory {aside}: recover from there")]
    MovedAside {
        /// The subdirectory, relative to the data directory.
        aside: String,
    },
    /// The directory has no replica of the system group, which stores the nodes, namespaces and users.
    #[error(
        "the data directory has no replica of the system group, without which no cluster can run: recover from another node"
    )]
    NoSystemGroup,
    /// The data cannot be opened.
    #[error("the data directory cannot be opened: {0}")]
    Open(#[from] OpenError),
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state of a group cannot be read.
    #[error(transparent)]
    State(#[from] StartError),
}

impl Recovery {
    /// Opens the data directory of a stopped node.
    ///
    /// # Errors
    /// [`RecoveryError`] if the directory cannot be read, or lacks the data that a recovery needs.
    pub async fn open(environment: Environment) -> Result<Self, RecoveryError> {
        let identity = Identity::read(&*environment.disk).await?.ok_or(RecoveryError::Empty)?;
        if let Some(aside) = identity.moving_aside {
            return Err(RecoveryError::MovedAside { aside });
        }
        if identity.cluster.is_none() {
            return Err(RecoveryError::Empty);
        }
        let (disk, store) = (Arc::clone(&environment.disk), Arc::clone(&environment.store));
        let (storage, cuts_by_group) = Storage::salvage(disk, store).await?;
        let (mut plans, mut groups, mut names) = (Vec::new(), Vec::new(), BTreeMap::new());
        // The system group comes first. It has the names of the namespaces, which the later groups need.
        for (id, cut) in cuts_by_group {
            let Some(plan) = GroupRecovery::plan(&storage, id, cut).await? else { continue };
            let state = plan.newest_state().await?;
            names.extend(state.system().into_iter().flat_map(namespaces));
            let damaged_entries =
                state.live_blocks().iter().filter(|index| plan.lost_blocks.contains(index)).count();
            groups.push(RecoverableGroup {
                id,
                namespace: names.remove(&id).unwrap_or_default(),
                last_index: plan.last_index,
                written: Some(state.now()).filter(|time| time.get() > 0),
                damaged_entries,
                cut_entries: plan.cut_entries,
            });
            plans.push(plan);
        }
        if !groups.iter().any(|group| group.id == GroupId::SYSTEM) {
            return Err(RecoveryError::NoSystemGroup);
        }
        let missing_groups = names.into_iter().collect();
        Ok(Self { environment, identity, storage, plans, groups, missing_groups })
    }

    /// The ID of the node that owns this directory.
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// The ID of the cluster before the recovery.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity.cluster
    }

    /// The groups that have a replica on this disk, ordered by ID.
    pub fn groups(&self) -> &[RecoverableGroup] {
        &self.groups
    }

    /// Groups without a replica on this disk, with their namespaces. They stay lost.
    pub fn missing(&self) -> &[(GroupId, String)] {
        &self.missing_groups
    }

    /// Makes this node the only voter of all its groups, under a new cluster ID. Durable on return. An interrupted
    /// recovery can be repeated.
    ///
    /// # Errors
    /// If writing to the disk fails.
    pub async fn run(mut self) -> Result<ClusterId, RecoveryError> {
        let (disk, entropy) = (&*self.environment.disk, &*self.environment.entropy);
        let number = u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64());
        let cluster = ClusterId::new(number);
        self.identity.former_clusters.extend(self.identity.cluster.replace(cluster));
        self.identity.first.clear();
        // Save the new cluster ID before changing the voters. From then on the former voters are ignored, so it is safe
        // for this node to decide alone.
        self.identity.save(disk).await?;
        self.storage.accept_salvage().await?;
        for plan in self.plans {
            plan.run(self.identity.voter()).await?;
        }
        self.storage.close().await;
        Ok(cluster)
    }

    /// Closes the directory without recovering.
    pub async fn close(self) {
        self.storage.close().await;
    }
}

/// The namespace of each shard.
fn namespaces(system: &System) -> Vec<(GroupId, String)> {
    let shards = |namespace: &NamespaceView| {
        let name = namespace.name.to_string();
        namespace.groups.clone().into_iter().map(move |group| (group, name.clone()))
    };
    system.namespaces().iter().flat_map(shards).collect()
}
