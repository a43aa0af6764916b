//! The system group's part of a restore: creates a namespace that is closed to clients, and later opens it or aborts
//! the restore.

use crate::context::Context;
use crate::op::restore::NamespaceRestore;
use crate::op::restore::RestoreToken;

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::System;
use quorate_types::{NamespaceId, NamespaceName, Shards, simulation};

impl System {
    pub(crate) fn restore_namespace(&mut self, restore: &NamespaceRestore, ctx: &mut Context) -> Reply {
        match restore {
            NamespaceRestore::Begin { namespace, shards, token, replaces } => {
                self.begin_restore((namespace, *shards), *token, *replaces, ctx)
            }
            NamespaceRestore::Open { id, token } => self.open_restored(*id, token, ctx),
            NamespaceRestore::Abort { id } => self.abort_restore(*id, ctx),
        }
    }

    fn begin_restore(
        &mut self,
        (name, shards): (&NamespaceName, u32),
        token: RestoreToken,
        replaces: Option<(NamespaceId, u64)>,
        ctx: &mut Context,
    ) -> Reply {
        // Clients rely on the default namespace having exactly one shard.
        if name.as_str() == NamespaceName::DEFAULT && shards != 1 {
            return Err(Invalid::DefaultNamespaceShards(shards).into());
        }
        let replicas = self.namespace(name).and_then(|existing| existing.replicas);
        if let Some(existing) = self.namespace(name) {
            if self.restoring.get(&existing.id) == Some(&token) && existing.groups.len() == shards as usize {
                let (id, groups, revision) = (existing.id, existing.groups, existing.revision);
                return Ok(Answer::NamespaceCreated { id, groups, revision });
            }
            self.check_not_restoring(name)?;
            // The existing namespace can be replaced only if its shards were closed while empty and have not been
            // opened since.
            if replaces != Some((existing.id, existing.revision)) {
                return Err(OpError::RestoreTargetExists(name.clone()));
            }
            Shards::new(shards).map_err(|_| Invalid::ShardCount(shards))?;
            self.remove_namespace(existing.id, ctx);
        }
        let answer = self.create_namespace(name, shards, replicas, ctx)?;
        if let Answer::NamespaceCreated { id, .. } = answer {
            self.restoring.insert(id, token);
            ctx.touch(RowKey::RestoredNamespace(id));
        }
        Ok(answer)
    }

    /// Opens the namespace to clients. The proposer must have checked that all shards are completely restored.
    fn open_restored(&mut self, id: NamespaceId, token: &RestoreToken, ctx: &mut Context) -> Reply {
        match self.restoring.get(&id) {
            Some(current_token) if current_token == token => {
                self.restoring.remove(&id);
                ctx.touch_and_notify(RowKey::RestoredNamespace(id));
                simulation::reached("restored namespace opened");
                Ok(Answer::Done)
            }
            Some(_) => Err(OpError::NamespaceRestoring),
            // This is a retry: an earlier attempt has opened the namespace.
            None if self.namespaces.contains_key(&id) => Ok(Answer::Done),
            None => Err(OpError::RestoreTargetDeleted),
        }
    }

    fn abort_restore(&mut self, id: NamespaceId, ctx: &mut Context) -> Reply {
        if self.restoring.remove(&id).is_some() {
            ctx.touch(RowKey::RestoredNamespace(id));
            let aborted = self.namespaces.get(&id).cloned();
            self.remove_namespace(id, ctx);
            simulation::reached("restore given up");
            // The default namespace must always exist.
            if let Some(default) = aborted.filter(|view| view.name.as_str() == NamespaceName::DEFAULT) {
                self.create_namespace(&default.name, 1, default.replicas, ctx)?;
            }
            return Ok(Answer::Done);
        }
        refuse_if!(self.namespaces.contains_key(&id), OpError::RestoreComplete);
        Ok(Answer::Done)
    }

    /// Refuses an operation on a namespace that is being restored.
    pub(crate) fn check_not_restoring(&self, name: &NamespaceName) -> Result<(), OpError> {
        refuse_if!(
            self.names.get(name).is_some_and(|id| self.is_restoring(*id)),
            OpError::NamespaceRestoring
        );
        Ok(())
    }
}
