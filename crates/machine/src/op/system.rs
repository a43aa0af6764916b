//! [`SystemOp`]: the operations of the system group.

use super::{NodeRecord, Op};
use crate::op::restore::VhostRestore;
use crate::system::definitions::{DefinitionsEvent, Fingerprint};
use crate::system::quota::{Quota, QuotaTarget};
use crate::system::sign_ins::{SignIn, SigningKey};
use crate::system::users::AccessChange;
use crate::system::{RecoveredCluster, ReplicaCount};
use quorate_types::{GroupId, NodeId, VhostId, VhostName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An operation of the system group. Every other group refuses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemOp {
    // Nodes.
    /// Initializes a new cluster: records its nodes, and creates the virtual host `/`.
    FormCluster {
        /// The initial nodes, each with its own id.
        nodes: Vec<NodeRecord>,
    },
    /// Updates the record of a known node that has started, possibly with a new incarnation or address.
    RegisterNode {
        /// The record that the node reports.
        node: NodeRecord,
    },
    /// Records the addresses and the zone of a node, and adds an unknown node to the cluster if `allow_new` is set.
    /// Refused (`NODE_REMOVED`) for an incarnation that was removed from the cluster.
    JoinNode {
        /// The record that the node reports.
        node: NodeRecord,
        /// The zone of the node; empty if it has none.
        zone: String,
        /// Whether the node may be added if the cluster does not know it.
        allow_new: bool,
        /// Whether the node is added as a [standby](crate::NodeStatus::standby). A known node keeps its role.
        standby: bool,
    },
    /// Starts to remove a node: its replicas are moved to other nodes, and then the node is forgotten. Refused
    /// (`QUORUM_AT_RISK`) if too few nodes would remain.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
    },
    /// Completes the removal of a node that has no replicas left. Only the leader of the system group proposes it,
    /// because only the leader knows for certain that the node is not a voter of that group.
    ForgetNode {
        /// The node to forget.
        node: NodeId,
    },
    /// Removes the lost nodes at once, and places each group on the nodes that have it. Only a recovery writes it to the log, while
    /// all nodes are halted.
    Recover(RecoveredCluster),
    /// Acquires or extends the cluster's single drain slot for a node that is about to stop. Refused (`DRAIN_BUSY`)
    /// while another node holds the slot.
    BeginDrain {
        /// The node to drain.
        node: NodeId,
        /// How long the node holds the slot. Clamped to between 1 second and 1 day.
        duration: Duration,
    },
    /// Releases the drain slot, because the node is serving again or an operator has ended the drain. Does nothing
    /// unless this node holds the slot.
    EndDrain {
        /// The node that holds the slot.
        node: NodeId,
    },

    // Placement.
    /// Sets a replica count. Groups then move until they have it. Five replicas are refused if fewer nodes can vote.
    SetReplicas {
        /// The virtual host whose count is set. `None` sets that of the cluster.
        vhost: Option<VhostName>,
        /// `None` gives a virtual host the count of the cluster, and the cluster the default.
        count: Option<ReplicaCount>,
    },
    /// Starts to move the replicas of a group to other nodes. Changes nothing if the group's placement is not `from`,
    /// or if the group is already moving and none of its target nodes is being removed.
    MoveGroup {
        /// The group to move.
        group: GroupId,
        /// The group's nodes, as the leader of the system group saw them.
        from: Vec<NodeId>,
        /// The nodes that the group moves to.
        to: Vec<NodeId>,
    },
    /// Completes a move: the group's voters are on the target nodes, so its former nodes can delete their replicas.
    GroupMoved {
        /// The group that has moved.
        group: GroupId,
        /// The nodes that the group's voters are on now.
        to: Vec<NodeId>,
    },

    // Virtual hosts.
    /// Creates a virtual host and places its replicas on nodes. If the virtual host already exists, its revision is raised,
    /// which makes a concurrent deletion fail. Answer: [`crate::Answer::VhostCreated`].
    CreateVhost {
        /// The name of the virtual host.
        vhost: VhostName,
        /// These nodes get replicas only if there are too few others.
        silent_nodes: Vec<NodeId>,
    },
    /// Deletes a virtual host. The proposer must have closed it at this revision.
    DeleteVhost {
        /// The name of the virtual host.
        vhost: VhostName,
        /// The id of the virtual host. A virtual host that was created again with the same name has a different id.
        id: VhostId,
        /// The revision at which the deletion began. The deletion is refused if the revision has been raised since.
        revision: u64,
    },
    /// Begins, completes or aborts the restore of a virtual host.
    RestoreVhost(Box<VhostRestore>),

    // Users and quotas.
    /// Changes users and roles.
    Access(AccessChange),
    /// Sets a quota, or replaces it.
    PutQuota {
        /// The virtual host or user that the quota applies to.
        target: QuotaTarget,
        /// The limits of the quota.
        quota: Quota,
    },
    /// Deletes a quota, if it exists.
    DeleteQuota {
        /// The virtual host or user that the quota applies to.
        target: QuotaTarget,
    },

    /// Records what has happened to a definitions file.
    RecordDefinitions {
        /// The whole file.
        file: Fingerprint,
        /// Ignored if it concerns the import of a file that is no longer due.
        event: DefinitionsEvent,
    },

    /// Sets the key for the dashboard's cookies, unless the cluster has one.
    OfferSigningKey(SigningKey),

    /// Ends a sign-in to the dashboard.
    SignOut(SignIn),
}

impl From<SystemOp> for Op {
    fn from(op: SystemOp) -> Self {
        Self::System(op)
    }
}
