//! Removes a node in two steps: it is marked as leaving, and it is forgotten once its replicas have moved to other
//! nodes.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::{REPLICAS, System};
use quorate_types::NodeId;

/// The most removed incarnations that are remembered so that they cannot rejoin. No real cluster reaches this number;
/// beyond it, the lowest node ids are forgotten.
const REMOVED_MAX: usize = 1_000;

impl System {
    pub(crate) fn remove_node(&mut self, node: NodeId, ctx: &mut Context<'_>) -> Reply {
        if !self.nodes.contains_key(&node) {
            if self.removed.contains_key(&node) {
                return Ok(Answer::Done);
            }
            return Err(OpError::NodeNotFound(node));
        }
        if self.is_leaving(node) {
            return Ok(Answer::Done);
        }
        let remaining = self.nodes.keys().filter(|n| **n != node && !self.is_leaving(**n)).count();
        // A group whose move was redirected is temporarily on more than `REPLICAS` nodes.
        let replicas =
            self.placements.values().map(|p| p.nodes.len().min(REPLICAS)).max().unwrap_or(1).max(1);
        if remaining < replicas {
            return Err(OpError::TooFewNodes { node, remaining, replicas });
        }
        self.places.entry(node).or_default().leaving = true;
        ctx.touch(RowKey::NodeStatus(node));
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }

    pub(crate) fn forget_node(&mut self, node: NodeId, ctx: &mut Context<'_>) -> Reply {
        let Some(record) = self.nodes.get(&node).filter(|_| self.is_leaving(node)) else {
            return Ok(Answer::Done);
        };
        if let Some(group) = self.placements.keys().find(|group| self.has_replica_on(**group, node)) {
            return Err(OpError::NodeHasReplica { node, group: *group });
        }
        self.removed.insert(node, record.incarnation);
        ctx.touch(RowKey::RemovedNode(node));
        self.nodes.remove(&node);
        ctx.touch(RowKey::Node(node));
        self.places.remove(&node);
        ctx.touch(RowKey::NodeStatus(node));
        if self.removed.len() > REMOVED_MAX
            && let Some((lowest, _)) = self.removed.pop_first()
        {
            ctx.touch(RowKey::RemovedNode(lowest));
        }
        if self.drain.is_some_and(|drain| drain.node == node) {
            self.release_drain_slot(ctx);
        }
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }
}
