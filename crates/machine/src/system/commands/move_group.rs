//! Moves a group to other nodes. The leader of the system group starts a move, and the move ends when the group's
//! voters are on the target nodes.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::System;
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeSet;

impl System {
    /// Starts a move. Does nothing if the group was deleted, is not on `from`, or is already moving. The leader then
    /// plans again.
    ///
    /// As an exception, a running move is redirected to `to` if one of its target nodes is being removed. The former
    /// target nodes keep their replicas until the move ends, because they may already be voters.
    pub(crate) fn move_group(
        &mut self,
        group: GroupId,
        from: &[NodeId],
        to: &[NodeId],
        ctx: &mut Context,
    ) -> Reply {
        let Some(placement) = self.placements.get(&group) else { return Ok(Answer::Done) };
        let distinct: BTreeSet<&NodeId> = to.iter().collect();
        refuse_if!(to.is_empty() || distinct.len() != to.len(), Invalid::MoveTargets(group));
        if let Some(unknown) = to.iter().find(|n| !self.nodes.contains_key(n)) {
            return Err(OpError::NodeNotFound(*unknown));
        }
        let former_targets = self.moves.get(&group);
        let should_start =
            former_targets.map_or(from != to, |former_targets| self.needs_new_target(former_targets));
        if placement.nodes != from || !should_start {
            return Ok(Answer::Done);
        }
        if let Some(former_targets) = self.moves.insert(group, to.to_vec())
            && let Some(placement) = self.placements.get_mut(&group)
        {
            placement.nodes.extend(former_targets);
            placement.nodes.sort_unstable();
            placement.nodes.dedup();
            ctx.touch(RowKey::Placement(group));
        }
        ctx.touch_and_notify(RowKey::GroupMove(group));
        Ok(Answer::Done)
    }

    /// Completes a move, and clears the group's initial voters. From now on a node without data for the group waits to
    /// receive the log, even if it was an initial voter: it may have left the group in the meantime and lost the record
    /// of its votes.
    pub(crate) fn group_moved(&mut self, group: GroupId, to: &[NodeId], ctx: &mut Context) -> Reply {
        if self.moves.get(&group).is_none_or(|targets| targets != to) {
            return Ok(Answer::Done);
        }
        self.moves.remove(&group);
        ctx.touch_and_notify(RowKey::GroupMove(group));
        if let Some(placement) = self.placements.get_mut(&group) {
            placement.nodes = to.to_vec();
            placement.initial_voters.clear();
            ctx.touch(RowKey::Placement(group));
        }
        Ok(Answer::Done)
    }
}
