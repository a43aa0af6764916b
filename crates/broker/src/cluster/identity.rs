//! The identity of a data directory: which node of which cluster it belongs to.
//!
//! It is stored twice, so that a node still knows its cluster when one copy is damaged. If all nodes forgot their
//! cluster, they would form a new, empty one.
//!
//! The *incarnation* distinguishes the successive data directories of a node. A *boot ID* is a number that increases
//! with every start of the node and every session that it opens, so that a group can tell the node's newer sessions
//! from its older ones.
//!
//! The identity also records the state machine version that the directory needs. A start reads it first, so an older binary refuses
//! the directory before it changes anything. A release may change a format only behind such a version.

use quorate_machine::{Machine, NodeRecord};
use quorate_storage::{Disk, Malformed, NewerFormat, StorageError, file, has_data};
use quorate_types::{BootId, ClusterId, Entropy, Incarnation, Millis, NodeId, Voter, simulation};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use thiserror::Error;

/// The file names of the two copies, in the order in which they are written and read. Each is replaced atomically, and
/// the second only after the first is durable. So the first readable copy is never the older one.
pub(crate) const COPY_PATHS: [&str; 2] = ["identity", "identity.copy"];

/// The format of release 0.1.0. It has no machine version, and is written as long as that release can use the directory.
const VERSION: u32 = 4;
/// The format with a machine version. Release 0.1.0 would ignore that field, but it refuses this number.
const VERSION_RAISED: u32 = 5;
/// The newest state machine version of release 0.1.0.
const MACHINE_VERSION_UNRECORDED: u32 = 2;

/// The content of the files: JSON inside a checksummed envelope, so that an operator can read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) version: u32,
    /// See [`Self::machine_version`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) machine_version: Option<u32>,
    /// The node that this directory belongs to.
    pub(crate) node: NodeId,
    /// A random number, chosen when the directory is created and again when its damaged data is moved aside.
    pub(crate) incarnation: Incarnation,
    /// The first boot ID of the latest start. Stored so that the next start gets a higher one, even if the wall clock
    /// goes back.
    pub(crate) boot: BootId,
    /// The cluster, once it is known. After that it changes only through `quorate cluster recover`: on the survivors,
    /// and on nodes that later join the recovered cluster without their data.
    pub(crate) cluster: Option<ClusterId>,
    /// The IDs that the cluster had before `quorate cluster recover` replaced them.
    pub(crate) former_clusters: Vec<ClusterId>,
    /// The founding nodes of the cluster. Empty if this node joined later, and after a recovery.
    pub(crate) first: Vec<NodeRecord>,
    /// The last known nodes of the cluster. This node contacts them when it cannot read the replicated state.
    pub(crate) nodes: Vec<NodeRecord>,
    /// The last known nodes that were removed from the cluster. The configuration may still list them as peers.
    pub(crate) removed_nodes: Vec<NodeId>,
    /// The directory into which damaged data of the former incarnation is being moved. `None` when no move is in
    /// progress.
    pub(crate) moving_aside: Option<String>,
    /// Whether this incarnation has created its log. If so, a missing log is lost data and not a new data directory.
    pub(crate) has_log: bool,
}

/// A cluster's ID, with the IDs that it had before its recoveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub(crate) cluster: ClusterId,
    pub(crate) former: Vec<ClusterId>,
}

/// Why this node cannot use a data directory.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, this is node {expected}: check the node id and the directory"
    )]
    WrongNode {
        /// The node that owns the directory.
        found: NodeId,
        /// The configured ID of this node.
        expected: NodeId,
    },
    /// A version before the first release has written the directory.
    #[error(
        "a version of quorate before 0.1.0 has written the data directory (its identity has format {found}), and no release can open it. The directory is unchanged. Start that version on it, and move the data to a new cluster with `quorate definitions export` and `quorate export`: see \"Data from before 0.1.0\" in docs/operations/backup.md"
    )]
    Unreleased {
        /// The format version in the file.
        found: u32,
    },
    /// A group of this node has switched to a state machine version that this binary does not support.
    #[error(
        "the data directory needs version {needed} of the state machine, but this binary supports only up to {}. The directory is unchanged. The cluster has finished an upgrade, so start this node with the version of quorate that the other nodes run",
        Machine::VERSION
    )]
    Raised {
        /// The version that the identity records.
        needed: u32,
    },
    /// The identity file has a newer format.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// The directory holds data, and no copy of the identity can be read.
    #[error(
        "the data directory holds data, but both copies of its identity are missing or damaged ({reason}), so this node does not know its cluster. Nothing was changed. Move the data directory away, and start this node with an empty one. `quorate cluster status` then shows the next step"
    )]
    Lost {
        /// The error from reading the first unreadable copy.
        reason: String,
    },
    /// An operator has removed the node, which must not confirm messages on its own.
    #[error(
        "this node was removed from the cluster: leave it stopped, or move its data directory away and start it with --join to add it again"
    )]
    Removed,
    /// The identity file is not valid JSON of the expected shape.
    #[error("cannot parse the identity file: {0}")]
    Format(#[from] serde_json::Error),
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Identity {
    /// Reads the identity, or creates it for an empty directory, and gives it a new boot ID. Writes nothing, so the caller
    /// must [save](Self::save) it before it uses that ID.
    ///
    /// # Errors
    /// [`IdentityError`] when the directory belongs to another node or needs another binary, when it holds data and no
    /// identity, or when the disk fails.
    pub(crate) async fn load(
        disk: &dyn Disk,
        node: NodeId,
        entropy: &dyn Entropy,
        now: Millis,
    ) -> Result<Self, IdentityError> {
        let mut identity = match Self::read(disk).await? {
            Some(found) if found.node != node => {
                return Err(IdentityError::WrongNode { found: found.node, expected: node });
            }
            Some(found) => found,
            None => Self::new(node, entropy),
        };

        identity.boot = BootId::new(now.get().max(identity.boot.get() + 1));
        Ok(identity)
    }

    /// The identity of a node that has no cluster yet.
    pub(crate) fn new(node: NodeId, entropy: &dyn Entropy) -> Self {
        Self {
            version: VERSION,
            machine_version: None,
            node,
            incarnation: if simulation::bug_enabled("vote with an empty disk") {
                Incarnation::new(node.get())
            } else {
                Incarnation::new(entropy.next_u64())
            },
            boot: BootId::new(0),
            cluster: None,
            former_clusters: Vec::new(),
            first: Vec::new(),
            nodes: Vec::new(),
            removed_nodes: Vec::new(),
            moving_aside: None,
            has_log: false,
        }
    }

    /// Reads the first intact copy. Returns `None` for a directory that never held data.
    ///
    /// # Errors
    /// [`IdentityError::Lost`] when there is data and no copy can be read. Another [`IdentityError`] when the directory
    /// needs another binary.
    pub(crate) async fn read(disk: &dyn Disk) -> Result<Option<Self>, IdentityError> {
        let mut first_error = None;
        for path in COPY_PATHS {
            match read_copy(disk, path).await {
                Ok(Some(identity)) => return Ok(Some(identity)),
                Ok(None) => {}
                Err(
                    error @ (IdentityError::Unreleased { .. }
                    | IdentityError::Raised { .. }
                    | IdentityError::Newer(_)),
                ) => return Err(error),
                Err(error) => {
                    tracing::warn!(path, %error, "a copy of the identity cannot be read");
                    simulation::reached("identity file copy damaged");
                    first_error.get_or_insert(error.to_string());
                }
            }
        }
        match first_error {
            Some(reason) => Err(IdentityError::Lost { reason }),
            None if has_data(disk).await? => {
                Err(IdentityError::Lost { reason: "there is no identity file".to_owned() })
            }
            None => Ok(None),
        }
    }

    fn parse(bytes: &[u8]) -> Result<Self, IdentityError> {
        /// The only fields that a newer format is sure to keep.
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
            machine_version: Option<u32>,
        }

        let Versioned { version, machine_version } = serde_json::from_slice(bytes)?;
        if let Some(needed) = machine_version.filter(|needed| *needed > Machine::VERSION) {
            return Err(IdentityError::Raised { needed });
        }

        match version {
            ..VERSION => Err(IdentityError::Unreleased { found: version }),
            VERSION | VERSION_RAISED => Ok(serde_json::from_slice(bytes)?),
            _ => Err(NewerFormat::numbered(COPY_PATHS[0], version).into()),
        }
    }

    /// No entry, row or snapshot in the directory needs a higher version of the state machine than this.
    pub(crate) fn machine_version(&self) -> u32 {
        self.machine_version.unwrap_or(MACHINE_VERSION_UNRECORDED)
    }

    /// Makes binaries that do not support `version` refuse the directory. Changes only this value, and never lowers the version.
    pub(crate) fn raise_machine_version(&mut self, version: u32) {
        if version > self.machine_version() {
            self.version = VERSION_RAISED;
            self.machine_version = Some(version);
        }
    }

    /// Writes both copies. Durable on return. After a power cut at any moment, at least one copy is intact.
    ///
    /// # Errors
    /// If writing to the disk fails.
    pub(crate) async fn save(&self, disk: &dyn Disk) -> Result<(), IdentityError> {
        self.save_in(disk, "").await
    }

    /// Writes both copies into `dir`, a path prefix that is either `""` or ends with `/`.
    ///
    /// # Errors
    /// If writing to the disk fails.
    pub(crate) async fn save_in(&self, disk: &dyn Disk, dir: &str) -> Result<(), IdentityError> {
        let bytes = serde_json::to_vec_pretty(self)?;
        for path in COPY_PATHS {
            file::replace_checked(disk, &format!("{dir}{path}"), &bytes).await?;
        }
        Ok(())
    }

    /// Moves the node to a cluster that has come from its own through recoveries. Changes only this value.
    pub(crate) fn switch_to(&mut self, successor: &Lineage) {
        self.cluster = Some(successor.cluster);
        self.former_clusters.clone_from(&successor.former);
        self.first.clear();
    }

    /// This node as a voter.
    pub(crate) fn voter(&self) -> Voter {
        Voter { node: self.node, incarnation: self.incarnation }
    }

    /// Returns whether this incarnation is a founder of the cluster. Only founders are initial voters of the system
    /// group.
    pub(crate) fn is_founder(&self) -> bool {
        self.first.iter().any(|r| r.voter() == self.voter())
    }
}

async fn read_copy(disk: &dyn Disk, path: &str) -> Result<Option<Identity>, IdentityError> {
    match file::read_checked(disk, path).await {
        Err(StorageError::Corrupt { reason: Malformed::Version(found), .. }) => {
            Err(NewerFormat::numbered(path, found).into())
        }
        bytes => bytes?.map(|bytes| Identity::parse(&bytes)).transpose(),
    }
}

/// Issues the boot IDs of the node's sessions: strictly increasing within one start. Cheap to clone.
///
/// The counter is not stored, so an earlier start may have issued higher IDs. See [`Self::raise_above`].
#[derive(Clone, Debug)]
pub(crate) struct BootCounter(Arc<AtomicU64>);

impl BootCounter {
    /// Starts counting at the boot ID from the identity file.
    pub(crate) fn new(boot: BootId) -> Self {
        Self(Arc::new(AtomicU64::new(boot.get())))
    }

    /// Returns an unused boot ID.
    pub(crate) fn next(&self) -> BootId {
        BootId::new(self.0.fetch_add(1, Ordering::Relaxed))
    }

    /// Continues above a boot ID that the cluster has already seen from this node. This is needed if the wall clock
    /// went back between two starts.
    pub(crate) fn raise_above(&self, known_boot: BootId) {
        self.0.fetch_max(known_boot.get() + 1, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[path = "identity_fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "identity_tests.rs"]
mod tests;
