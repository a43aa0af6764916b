//! Recovers a virtual host whose group has permanently lost its majority, from one surviving replica.
//!
//! The virtual host gets a new group. The former voters cannot take part in it, even if they return with their data.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{Placement, RecoverySource, System};
use quorate_types::GroupId;

impl System {
    /// Replaces the group of a virtual host with a new group on the surviving node. That node copies its replica, and
    /// rebalancing then adds the other replicas. A retry does nothing.
    pub(crate) fn recover_group(&mut self, source: RecoverySource, ctx: &mut Context) -> Reply {
        if self.recovered_as(source.group).is_some() {
            return Ok(Answer::Done);
        }
        let node = source.survivor.node;
        refuse_if!(self.node(node).is_none(), OpError::NodeNotFound(node));

        let has_replica = self.has_replica_on(source.group, node) && !self.is_standby(node);
        let vhost = self.placement(source.group).filter(|_| has_replica).map(|former| former.vhost);
        let vhost = vhost.ok_or(Invalid::NoReplica { group: source.group, node })?;

        self.placements.remove(&source.group);
        self.moves.remove(&source.group);
        ctx.touch(RowKey::Placement(source.group));
        ctx.touch(RowKey::GroupMove(source.group));

        self.last_group += 1;
        let group = GroupId::new(self.last_group);
        let placement = Placement {
            group,
            vhost,
            initial_voters: Vec::new(),
            nodes: vec![node],
            recovered_from: Some(source),
        };
        self.placements.insert(group, placement);
        ctx.touch(RowKey::Placement(group));

        if let Some(view) = self.vhosts.get_mut(&vhost).expected() {
            view.group = group;
        }
        ctx.touch_and_notify(RowKey::Vhost(vhost));
        Ok(Answer::Done)
    }

    /// The group that has replaced `former` in a recovery.
    pub fn recovered_as(&self, former: GroupId) -> Option<GroupId> {
        let replaces_former =
            |placement: &&Placement| placement.recovered_from.is_some_and(|source| source.group == former);
        self.placements.values().find(replaces_former).map(|placement| placement.group)
    }
}
