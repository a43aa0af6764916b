//! The state of the system group (Raft group 0): nodes, virtual hosts, users, quotas, and the *placement* of each group's
//! replicas on nodes.

mod access;
mod commands;
pub(crate) mod definitions;
mod moves;
pub(crate) mod quota;
mod replica_count;
mod replica_selection;
pub(crate) mod sign_ins;
mod system_voters;
pub(crate) mod users;

pub use commands::recover::RecoveredCluster;
pub use moves::Move;
pub use replica_count::ReplicaCount;

use crate::codec::encode_row;
use crate::context::Context;
use crate::op::NodeRecord;
use crate::op::applied::Effect;
use crate::op::restore::RestoreToken;
use crate::rows::{self, LoadError, RowKey};
use access::NamedRows;
use definitions::DefinitionFiles;
use quorate_types::{GroupId, Incarnation, Millis, NodeId, RoleName, UserName, VhostId, VhostName, Voter};
use quota::{Quota, QuotaTarget};
use serde::{Deserialize, Serialize};
use sign_ins::SignIns;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use users::{RoleRecord, UserRecord};

/// A virtual host and its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostView {
    /// The virtual host's ID.
    pub id: VhostId,
    /// The virtual host's name.
    pub name: VhostName,
    /// The virtual host's Raft group.
    pub group: GroupId,
    /// Incremented by each request to create the virtual host while it exists. A delete must name the current revision.
    pub revision: u64,
    /// The replica count of its group. `None` if it is [that of the cluster](System::default_replicas).
    pub replicas: Option<ReplicaCount>,
}

/// The nodes that host a group's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The group's ID.
    pub group: GroupId,
    /// The virtual host that the group belongs to.
    pub vhost: VhostId,
    /// The group's initial voters. Empty once the group has moved; a replica without data then waits to receive the
    /// log.
    pub initial_voters: Vec<Voter>,
    /// The nodes that host the group. The target nodes of a move are in [`System::moves`] until the move ends.
    pub nodes: Vec<NodeId>,
}

/// A node's zone and role, and whether the node is being removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// A group's replicas are spread over as many zones as possible. If empty, the node counts as a zone of its own.
    pub zone: String,
    /// The node is being removed, and all its replicas are moved to other nodes.
    pub leaving: bool,
    /// The node is a *standby*: it has a replica of every group, never votes, and serves no applications.
    pub standby: bool,
}

/// The drain slot, held by a node that is about to stop. Only one node can drain at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The draining node.
    pub node: NodeId,
    /// Log time at which the slot is released, whatever has happened to the node.
    pub until: Millis,
}

/// The state of the system group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct System {
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(crate) vhosts: BTreeMap<VhostId, VhostView>,
    pub(crate) names: BTreeMap<VhostName, VhostId>,
    pub(crate) placements: BTreeMap<GroupId, Placement>,
    /// Virtual hosts that are closed until their restore ends.
    pub(crate) restoring: BTreeMap<VhostId, RestoreToken>,
    /// Has an entry for each node that has reported a zone, is a standby or is being removed.
    pub(crate) node_statuses: BTreeMap<NodeId, NodeStatus>,
    /// Target nodes of each group that is moving.
    pub(crate) moves: BTreeMap<GroupId, Vec<NodeId>>,
    /// The last incarnation of each node that has been removed. `None` if a recovery has removed it as lost: the new cluster ID
    /// already keeps its old disk out.
    pub(crate) removed: BTreeMap<NodeId, Option<Incarnation>>,
    pub(crate) drain: Option<Drain>,
    /// See [`Self::required_replicas`].
    pub(crate) replicas: Option<ReplicaCount>,
    pub(crate) last_vhost: u64,
    pub(crate) last_group: u64,
    pub(crate) users: NamedRows<UserName, Arc<UserRecord>>,
    pub(crate) roles: NamedRows<RoleName, Arc<RoleRecord>>,
    /// Quotas by row number.
    pub(crate) quotas: BTreeMap<u64, (QuotaTarget, Quota)>,
    pub(crate) definitions: DefinitionFiles,
    pub(crate) sign_ins: SignIns,
}

impl System {
    /// The cluster's nodes, ordered by ID.
    pub fn nodes(&self) -> Vec<NodeRecord> {
        self.nodes.values().cloned().collect()
    }

    /// The nodes that serve applications, which are all except the standbys. Ordered by ID.
    pub fn serving_nodes(&self) -> Vec<NodeRecord> {
        self.nodes.values().filter(|record| !self.is_standby(record.node)).cloned().collect()
    }

    /// The [standbys](NodeStatus::standby), ordered by ID.
    pub fn standbys(&self) -> Vec<NodeRecord> {
        self.nodes.values().filter(|record| self.is_standby(record.node)).cloned().collect()
    }

    /// The nodes that were removed and have not joined again, ordered by ID.
    pub fn removed_nodes(&self) -> Vec<NodeId> {
        self.removed.keys().copied().filter(|node| !self.nodes.contains_key(node)).collect()
    }

    /// Whether a node is a [standby](NodeStatus::standby).
    pub fn is_standby(&self, node: NodeId) -> bool {
        self.node_statuses.get(&node).is_some_and(|status| status.standby)
    }

    /// Looks up a virtual host by name.
    pub fn vhost(&self, name: &VhostName) -> Option<VhostView> {
        self.names.get(name).and_then(|id| self.vhosts.get(id)).cloned()
    }

    /// Whether a virtual host is closed because it is being restored.
    pub fn is_restoring(&self, id: VhostId) -> bool {
        self.restoring.contains_key(&id)
    }

    /// The token of each restore that has not ended, by its virtual host.
    pub fn restores(&self) -> &BTreeMap<VhostId, RestoreToken> {
        &self.restoring
    }

    /// All virtual hosts, ordered by name.
    pub fn vhosts(&self) -> Vec<VhostView> {
        self.names.values().filter_map(|id| self.vhosts.get(id)).cloned().collect()
    }

    /// The virtual hosts that are not being restored, ordered by name.
    pub fn usable_vhosts(&self) -> Vec<VhostView> {
        self.vhosts().into_iter().filter(|vhost| !self.is_restoring(vhost.id)).collect()
    }

    /// The virtual host that a group belongs to.
    pub fn vhost_of(&self, group: GroupId) -> Option<&VhostView> {
        self.vhosts.get(&self.placements.get(&group)?.vhost)
    }

    /// Whether the cluster has more than one virtual host.
    pub fn has_several_vhosts(&self) -> bool {
        self.vhosts.len() > 1
    }

    /// The placements of all groups except the system group, ordered by group.
    pub fn groups(&self) -> Vec<Placement> {
        self.placements.values().cloned().collect()
    }

    /// The row number of the quota for this virtual host or user.
    pub(crate) fn quota_number(&self, target: &QuotaTarget) -> Option<u64> {
        self.quotas.iter().find(|(_, (scope, _))| scope == target).map(|(number, _)| *number)
    }

    /// The definitions files of the nodes.
    pub fn definitions(&self) -> &DefinitionFiles {
        &self.definitions
    }

    /// The state of the sign-ins to the dashboard.
    pub fn sign_ins(&self) -> &SignIns {
        &self.sign_ins
    }

    /// All quotas.
    pub fn quotas(&self) -> BTreeMap<QuotaTarget, Quota> {
        self.quotas.values().cloned().collect()
    }

    /// The ID that the next new group gets.
    pub fn next_group(&self) -> GroupId {
        GroupId::new(self.last_group + 1)
    }

    /// A group's placement. The system group has none.
    pub fn placement(&self, group: GroupId) -> Option<&Placement> {
        self.placements.get(&group)
    }

    /// Looks up a node of the cluster.
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// The zone that a node has reported; empty if it has none.
    pub fn zone(&self, node: NodeId) -> &str {
        self.node_statuses.get(&node).map_or("", |status| status.zone.as_str())
    }

    /// Whether a node is being removed.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.node_statuses.get(&node).is_some_and(|status| status.leaving)
    }

    /// The incarnation that a node had when an operator removed it. `None` if that has never happened.
    pub fn removed_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        *self.removed.get(&node)?
    }

    /// The node that holds the drain slot, if any.
    pub fn drain(&self) -> Option<Drain> {
        self.drain
    }

    /// Target nodes of each group that is moving.
    pub fn moves(&self) -> &BTreeMap<GroupId, Vec<NodeId>> {
        &self.moves
    }

    /// The nodes that should be a group's voters. `None` for the system group and for groups that do not exist.
    pub fn voters_of(&self, group: GroupId) -> Option<&[NodeId]> {
        let current_nodes = &self.placements.get(&group)?.nodes;
        Some(self.moves.get(&group).unwrap_or(current_nodes))
    }

    /// Whether a node should host a replica of a group. During a move, both the old and the new nodes do. A standby hosts
    /// all groups until it is removed.
    pub fn has_replica_on(&self, group: GroupId, node: NodeId) -> bool {
        let Some(placement) = self.placements.get(&group) else { return false };

        placement.nodes.contains(&node)
            || self.moves.get(&group).is_some_and(|to| to.contains(&node))
            || (self.is_standby(node) && !self.is_leaving(node))
    }

    /// When [`Self::tick`] next has work: the time at which the drain slot expires.
    pub(crate) fn next_due(&self) -> Option<Millis> {
        self.drain.map(|drain| drain.until)
    }

    pub(crate) fn tick(&mut self, ctx: &mut Context) {
        if self.drain.is_some_and(|drain| drain.until <= ctx.now) {
            self.release_drain_slot(ctx);
        }
    }

    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        match key {
            RowKey::Node(id) => self.nodes.get(&id).map(encode_row),
            RowKey::Vhost(id) => self.vhosts.get(&id).map(encode_row),
            RowKey::Placement(id) => self.placements.get(&id).map(encode_row),
            RowKey::RestoredVhost(id) => self.restoring.get(&id).map(encode_row),
            RowKey::User(number) => self.users.row(number).map(encode_row),
            RowKey::Role(number) => self.roles.row(number).map(encode_row),
            RowKey::Quota(number) => self.quotas.get(&number).map(encode_row),
            RowKey::NodeStatus(id) => self.node_statuses.get(&id).map(encode_row),
            RowKey::GroupMove(id) => self.moves.get(&id).map(encode_row),
            RowKey::RemovedNode(id) => self.removed.get(&id).map(encode_row),
            RowKey::Drain => self.drain.as_ref().map(encode_row),
            RowKey::Replicas => self.replicas.as_ref().map(encode_row),
            RowKey::DefinitionFiles => (!self.definitions.is_empty()).then(|| encode_row(&self.definitions)),
            RowKey::SigningKey => self.sign_ins.signing_keys.as_ref().map(encode_row),
            RowKey::SignOuts(user) => self.sign_ins.ended.get(&user).map(encode_row),
            _ => None,
        }
    }

    /// The keys of all rows, in order.
    pub(crate) fn keys(&self) -> BTreeSet<RowKey> {
        let mut keys: BTreeSet<RowKey> = self.nodes.keys().copied().map(RowKey::Node).collect();
        keys.extend(self.vhosts.keys().copied().map(RowKey::Vhost));
        keys.extend(self.placements.keys().copied().map(RowKey::Placement));
        keys.extend(self.restoring.keys().copied().map(RowKey::RestoredVhost));
        keys.extend(self.users.numbers().map(RowKey::User));
        keys.extend(self.roles.numbers().map(RowKey::Role));
        keys.extend(self.quotas.keys().copied().map(RowKey::Quota));
        keys.extend(self.node_statuses.keys().copied().map(RowKey::NodeStatus));
        keys.extend(self.moves.keys().copied().map(RowKey::GroupMove));
        keys.extend(self.removed.keys().copied().map(RowKey::RemovedNode));
        keys.extend(self.drain.map(|_| RowKey::Drain));
        keys.extend(self.replicas.map(|_| RowKey::Replicas));
        keys.extend((!self.definitions.is_empty()).then_some(RowKey::DefinitionFiles));
        keys.extend(self.sign_ins.keys());
        keys
    }

    pub(crate) fn load_row(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        match key {
            RowKey::Node(id) => _ = self.nodes.insert(id, rows::decode(key, bytes)?),
            RowKey::Vhost(id) => {
                let view: VhostView = rows::decode(key, bytes)?;
                self.names.insert(view.name.clone(), id);
                self.vhosts.insert(id, view);
            }
            RowKey::Placement(id) => _ = self.placements.insert(id, rows::decode(key, bytes)?),
            RowKey::RestoredVhost(id) => {
                if !self.vhosts.contains_key(&id) {
                    return Err(LoadError::dangling(key));
                }
                self.restoring.insert(id, rows::decode(key, bytes)?);
            }
            RowKey::User(number) => {
                let user: UserRecord = rows::decode(key, bytes)?;
                self.users.insert(number, user.name.clone(), Arc::new(user));
            }
            RowKey::Role(number) => {
                let role: RoleRecord = rows::decode(key, bytes)?;
                self.roles.insert(number, role.name.clone(), Arc::new(role));
            }
            RowKey::Quota(number) => _ = self.quotas.insert(number, rows::decode(key, bytes)?),
            RowKey::NodeStatus(id) => _ = self.node_statuses.insert(id, rows::decode(key, bytes)?),
            RowKey::GroupMove(id) => _ = self.moves.insert(id, rows::decode(key, bytes)?),
            RowKey::RemovedNode(id) => _ = self.removed.insert(id, rows::decode(key, bytes)?),
            RowKey::Drain => self.drain = Some(rows::decode(key, bytes)?),
            RowKey::Replicas => self.replicas = Some(rows::decode(key, bytes)?),
            RowKey::DefinitionFiles => self.definitions = rows::decode(key, bytes)?,
            RowKey::SigningKey => self.sign_ins.signing_keys = Some(rows::decode(key, bytes)?),
            RowKey::SignOuts(user) => _ = self.sign_ins.ended.insert(user, rows::decode(key, bytes)?),
            _ => return Err(LoadError::Key(key.encode())),
        }
        Ok(())
    }
}

impl Context {
    /// Marks a row of the system group as changed, and notifies the tasks that wait for changes to that group.
    pub(crate) fn touch_and_notify(&mut self, key: RowKey) {
        self.touch(key);
        if self.effects.last() != Some(&Effect::PlacementChanged) {
            self.effects.push(Effect::PlacementChanged);
        }
    }
}
