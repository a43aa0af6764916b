//! Resolves the names of virtual hosts to their Raft groups.

use super::Gateway;
use quorate_consensus::Group;
use quorate_machine::{OpError, VhostView};
use quorate_types::{GroupId, Reason, Refusal, VhostName};
use quorate_wire as wire;

impl Gateway {
    /// The virtual host of a group, unless this node's replica of the system group lags.
    pub(crate) fn vhost_of(&self, group: GroupId) -> Option<VhostName> {
        let system = self.local_group(GroupId::SYSTEM).ok()?.group;
        system.read(|machine| Some(machine.system()?.vhost_of(group)?.name.clone()))
    }

    /// Returns the group of a virtual host from the local replica of the system group, which may be stale. If the
    /// virtual host is unknown there or is being restored, the replica is brought up to date first.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `VHOST_NOT_FOUND`, `VHOST_RESTORING`, or a retryable refusal if the cluster is still
    /// forming or the replica cannot be brought up to date.
    pub(crate) async fn group_of(&self, vhost: &str) -> Result<GroupId, Refusal> {
        let name = wire::vhost(vhost)?;
        match find_vhost(&self.local_group(GroupId::SYSTEM)?.group, &name) {
            Some((view, false)) => Ok(view.group),
            // Boxed, because the compiler cannot compute the size of such deeply nested futures.
            _ => Ok(Box::pin(self.vhost(vhost)).await?.group),
        }
    }

    /// The first of these names that belongs to a virtual host.
    ///
    /// # Errors
    /// A retryable refusal if the local replica knows none, and cannot be brought up to date.
    pub(crate) async fn first_vhost<'a>(&self, names: &[&'a str]) -> Result<Option<&'a str>, Refusal> {
        let system = self.local_group(GroupId::SYSTEM)?.group;
        let find = || {
            names
                .iter()
                .copied()
                .find(|name| wire::vhost(name).is_ok_and(|name| find_vhost(&system, &name).is_some()))
        };

        if !names.is_empty() && find().is_none() {
            self.caught_up_replica(GroupId::SYSTEM, self.deadline()).await?;
        }
        Ok(find())
    }

    /// Reads a virtual host from group 0. The result reflects every operation that was confirmed before the call.
    ///
    /// # Errors
    /// As [`Self::group_of`].
    pub(crate) async fn vhost(&self, vhost: &str) -> Result<VhostView, Refusal> {
        match self.vhost_including_restoring(vhost).await? {
            (view, false) => Ok(view),
            (_, true) => Err(OpError::VhostRestoring.into()),
        }
    }

    /// Like [`Self::vhost`], but also returns a virtual host that is being restored. The flag is true in that case.
    ///
    /// # Errors
    /// As [`Self::group_of`], except for `VHOST_RESTORING`.
    pub(crate) async fn vhost_including_restoring(&self, vhost: &str) -> Result<(VhostView, bool), Refusal> {
        let name = wire::vhost(vhost)?;
        let replica = self.caught_up_replica(GroupId::SYSTEM, self.deadline()).await?;
        find_vhost(&replica, &name).ok_or_else(|| {
            // Even `/` does not exist until the cluster has formed.
            if replica.read(|machine| machine.system().is_some_and(|system| !system.nodes().is_empty())) {
                OpError::VhostNotFound(name).into()
            } else {
                Refusal::new(Reason::NotReady, "the cluster is forming")
            }
        })
    }
}

/// Looks up a virtual host in the local replica. The flag is true if the virtual host is being restored.
fn find_vhost(system: &Group, name: &VhostName) -> Option<(VhostView, bool)> {
    system.read(|machine| {
        let system = machine.system()?;
        let view = system.vhost(name)?;
        let is_restoring = system.is_restoring(view.id);
        Some((view, is_restoring))
    })
}
