//! Cancels the deletion of a namespace that one of its shards refused, by raising the namespace's revision.
//!
//! The *revision* is a counter that orders concurrent creations and deletions of a namespace.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use quorate_types::{NamespaceId, NamespaceName};

impl System {
    /// A deletion closes the shards one by one. If a shard refuses, the proposer reopens the closed shards at the new
    /// revision. That is safe even during a concurrent deletion, which then fails because the revision has changed.
    pub(crate) fn cancel_namespace_deletion(
        &mut self,
        name: &NamespaceName,
        id: NamespaceId,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let namespace = self
            .namespaces
            .get_mut(&id)
            .filter(|namespace| namespace.name == *name)
            .ok_or_else(|| OpError::NamespaceDeleted(name.clone()))?;
        namespace.revision += 1;
        ctx.touch(RowKey::Namespace(id));
        Ok(Answer::NamespaceCreated { id, groups: namespace.groups.clone(), revision: namespace.revision })
    }
}
