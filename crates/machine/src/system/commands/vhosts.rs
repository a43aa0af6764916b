//! Creates and deletes virtual hosts in the system group.
//!
//! A virtual host is closed before it is deleted, and then accepts no new topics or queues.
//! Creating an existing virtual host raises its [revision](crate::vhost::closing), which makes a deletion in
//! progress fail.

use crate::context::Context;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{Placement, ReplicaCount, System, VhostView};
use quorate_types::{GroupId, NodeId, VhostId, VhostName};

/// The most virtual hosts in a cluster.
pub(super) const VHOSTS_MAX: usize = 2_000;
/// The revision of a new virtual host. It is above 0, the revision of a new group, so that the first open takes effect.
const FIRST_REVISION: u64 = 1;

impl System {
    /// Creates a virtual host and places its replicas on nodes. If it exists, only its revision is raised. Without `replicas`,
    /// a new virtual host has the replica count of the cluster.
    pub(crate) fn create_vhost(
        &mut self,
        name: &VhostName,
        replicas: Option<ReplicaCount>,
        silent_nodes: &[NodeId],
        ctx: &mut Context,
    ) -> Reply {
        self.check_not_restoring(name)?;
        if let Some(existing) = self.names.get(name).and_then(|id| self.vhosts.get_mut(id)) {
            existing.revision += 1;
            ctx.touch(RowKey::Vhost(existing.id));
            return Ok(existing.created());
        }
        refuse_if!(self.nodes.is_empty(), Invalid::NoNodes);
        refuse_if!(self.vhosts.len() >= VHOSTS_MAX, Limit::Vhosts { max: VHOSTS_MAX });

        let wanted = replicas.unwrap_or(self.default_replicas());
        let nodes = self.choose_nodes(self.new_group_replica_count(wanted), silent_nodes);
        let initial_voters =
            nodes.iter().filter_map(|node| self.nodes.get(node)).map(NodeRecord::voter).collect();

        self.last_group += 1;
        let group = GroupId::new(self.last_group);
        let view = self.add_vhost(name.clone(), group, replicas, ctx);

        self.placements.insert(group, Placement { group, vhost: view.id, initial_voters, nodes });
        ctx.touch(RowKey::Placement(group));
        Ok(view.created())
    }

    /// Records a new virtual host. The caller places its group.
    pub(super) fn add_vhost(
        &mut self,
        name: VhostName,
        group: GroupId,
        replicas: Option<ReplicaCount>,
        ctx: &mut Context,
    ) -> VhostView {
        self.last_vhost += 1;
        let id = VhostId::new(self.last_vhost);
        let view = VhostView { id, name: name.clone(), group, revision: FIRST_REVISION, replicas };

        self.names.insert(name, id);
        self.vhosts.insert(id, view.clone());
        ctx.touch_and_notify(RowKey::Vhost(id));
        view
    }

    /// Deletes a virtual host that is closed: it is empty and accepts no new topics or queues.
    ///
    /// An unchanged revision proves that the virtual host is still closed, because the revision is always raised before it
    /// is opened again.
    pub(crate) fn delete_vhost(
        &mut self,
        name: &VhostName,
        id: VhostId,
        revision: u64,
        ctx: &mut Context,
    ) -> Reply {
        refuse_if!(self.names.get(name) != Some(&id), OpError::VhostDeleted(name.clone()));
        refuse_if!(name.as_str() == VhostName::DEFAULT, OpError::DefaultVhost);
        self.check_not_restoring(name)?;
        let created = self.vhosts.get(&id).map_or(revision, |view| view.revision);
        refuse_if!(created != revision, OpError::CreatedDuringDeletion { created, deleted: revision });
        self.remove_vhost(id, ctx);
        Ok(Answer::Done)
    }

    /// Removes a virtual host and its group, without checks.
    pub(crate) fn remove_vhost(&mut self, id: VhostId, ctx: &mut Context) {
        self.names.retain(|_, other_id| *other_id != id);
        if let Some(VhostView { group, .. }) = self.vhosts.remove(&id) {
            self.placements.remove(&group);
            ctx.touch(RowKey::Placement(group));
            if self.moves.remove(&group).is_some() {
                ctx.touch(RowKey::GroupMove(group));
            }
        }
        ctx.touch_and_notify(RowKey::Vhost(id));
    }
}

impl VhostView {
    /// Whether a request to create the virtual host has not opened it yet. `opened` is the
    /// [revision of its group](crate::VhostState::revision).
    pub fn awaits_open(&self, opened: u64) -> bool {
        // No request has created the first default virtual host.
        let is_implicit = self.name.as_str() == VhostName::DEFAULT && self.revision == FIRST_REVISION;

        opened < self.revision && !is_implicit
    }

    /// The answer to a request to create this virtual host.
    pub(super) fn created(&self) -> Answer {
        Answer::VhostCreated { id: self.id, group: self.group, revision: self.revision }
    }
}
