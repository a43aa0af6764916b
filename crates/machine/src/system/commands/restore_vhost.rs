//! The system group's part of a restore: creates a virtual host that is closed to clients, and later opens it or aborts
//! the restore.

use crate::context::Context;
use crate::op::restore::RestoreToken;
use crate::op::restore::VhostRestore;

use crate::op::applied::{Answer, Reply};
use crate::op_error::{OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::System;
use quorate_types::{NodeId, VhostId, VhostName, simulation};

impl System {
    pub(crate) fn restore_vhost(&mut self, restore: &VhostRestore, ctx: &mut Context) -> Reply {
        match restore {
            VhostRestore::Begin { vhost, token, replaces, silent_nodes } => {
                self.begin_restore(vhost, *token, *replaces, silent_nodes, ctx)
            }
            VhostRestore::Open { id, token } => self.open_restored(*id, token, ctx),
            VhostRestore::Abort { id } => self.abort_restore(*id, ctx),
        }
    }

    fn begin_restore(
        &mut self,
        name: &VhostName,
        token: RestoreToken,
        replaces: Option<(VhostId, u64)>,
        silent_nodes: &[NodeId],
        ctx: &mut Context,
    ) -> Reply {
        let replicas = self.vhost(name).and_then(|existing| existing.replicas);
        if let Some(existing) = self.vhost(name) {
            if self.restoring.get(&existing.id) == Some(&token) {
                return Ok(existing.created());
            }
            self.check_not_restoring(name)?;
            // The existing virtual host can be replaced only if it was closed while empty and has not been opened since.
            if replaces != Some((existing.id, existing.revision)) {
                return Err(OpError::RestoreTargetExists(name.clone()));
            }
            self.remove_vhost(existing.id, ctx);
        }
        let answer = self.create_vhost(name, replicas, silent_nodes, ctx)?;
        if let Answer::VhostCreated { id, .. } = answer {
            self.restoring.insert(id, token);
            ctx.touch(RowKey::RestoredVhost(id));
        }
        Ok(answer)
    }

    /// Opens the virtual host to clients. The proposer must have checked that it is completely restored.
    fn open_restored(&mut self, id: VhostId, token: &RestoreToken, ctx: &mut Context) -> Reply {
        match self.restoring.get(&id) {
            Some(current_token) if current_token == token => {
                self.restoring.remove(&id);
                ctx.touch_and_notify(RowKey::RestoredVhost(id));
                simulation::reached("restored virtual host opened");
                Ok(Answer::Done)
            }
            Some(_) => Err(OpError::VhostRestoring),
            // This is a retry: an earlier attempt has opened the virtual host.
            None if self.vhosts.contains_key(&id) => Ok(Answer::Done),
            None => Err(OpError::RestoreTargetDeleted),
        }
    }

    fn abort_restore(&mut self, id: VhostId, ctx: &mut Context) -> Reply {
        if self.restoring.remove(&id).is_some() {
            ctx.touch(RowKey::RestoredVhost(id));
            let aborted = self.vhosts.get(&id).cloned();
            self.remove_vhost(id, ctx);
            simulation::reached("restore given up");
            // The default virtual host must always exist.
            if let Some(default) = aborted.filter(|view| view.name.as_str() == VhostName::DEFAULT) {
                self.create_vhost(&default.name, default.replicas, &[], ctx)?;
            }
            return Ok(Answer::Done);
        }
        refuse_if!(self.vhosts.contains_key(&id), OpError::RestoreComplete);
        Ok(Answer::Done)
    }

    /// Refuses an operation on a virtual host that is being restored.
    pub(crate) fn check_not_restoring(&self, name: &VhostName) -> Result<(), OpError> {
        refuse_if!(self.names.get(name).is_some_and(|id| self.is_restoring(*id)), OpError::VhostRestoring);
        Ok(())
    }
}
