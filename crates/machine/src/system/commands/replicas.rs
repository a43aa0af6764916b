//! Sets the replica count of the cluster or of a virtual host. Rebalancing then adds or removes the replicas.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{ReplicaCount, System};
use quorate_types::VhostName;

impl System {
    /// Sets the count of a virtual host, or without one that of the cluster. `None` restores the default.
    pub(crate) fn set_replicas(
        &mut self,
        vhost: Option<&VhostName>,
        count: Option<ReplicaCount>,
        ctx: &mut Context,
    ) -> Reply {
        let nodes = self.staying_nodes().len();
        if let Some(count @ ReplicaCount::Five) = count {
            refuse_if!(nodes < count.get().into(), Invalid::TooManyReplicas { replicas: count.get(), nodes });
        }

        let Some(name) = vhost else {
            self.replicas = count;
            ctx.touch_and_notify(RowKey::Replicas);
            return Ok(Answer::Done);
        };

        let view = self.names.get(name).and_then(|id| self.vhosts.get_mut(id));
        let view = view.ok_or_else(|| OpError::VhostNotFound(name.clone()))?;
        view.replicas = count;
        ctx.touch_and_notify(RowKey::Vhost(view.id));
        Ok(Answer::Done)
    }
}
