//! Deletes a namespace whose shards are all closed: they are empty and accept no new topics or subscriptions.
//!
//! The *revision* is a counter that orders concurrent creations and deletions of the namespace.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use quorate_types::{NamespaceId, NamespaceName};

impl System {
    /// An unchanged revision proves that the shards are still closed, because the revision is always raised before they
    /// are opened again.
    pub(crate) fn delete_namespace(
        &mut self,
        name: &NamespaceName,
        id: NamespaceId,
        revision: u64,
        ctx: &mut Context<'_>,
    ) -> Reply {
        if self.names.get(name) != Some(&id) {
            return Err(OpError::NamespaceDeleted(name.clone()));
        }
        if name.as_str() == NamespaceName::DEFAULT {
            return Err(OpError::DefaultNamespace);
        }
        self.check_not_restoring(name)?;
        let current_revision = self.namespaces.get(&id).map_or(revision, |view| view.revision);
        if current_revision != revision {
            return Err(OpError::CreatedDuringDeletion { created: current_revision, deleted: revision });
        }
        self.remove_namespace(id, ctx);
        Ok(Answer::Done)
    }

    /// Removes a namespace and all of its groups, without checks.
    pub(crate) fn remove_namespace(&mut self, id: NamespaceId, ctx: &mut Context<'_>) {
        self.names.retain(|_, other_id| *other_id != id);
        for group in self.namespaces.remove(&id).map(|view| view.groups).unwrap_or_default() {
            self.placements.remove(&group);
            ctx.touch(RowKey::Placement(group));
            if self.moves.remove(&group).is_some() {
                ctx.touch(RowKey::GroupMove(group));
            }
        }
        ctx.touch(RowKey::Namespace(id));
        Self::notify_placement_changed(&mut ctx.effects);
    }
}
