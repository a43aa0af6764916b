//! [`UserCopy`]: gives the users and roles of the system group to the logins of this node.

use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use quorate_auth::{AccessControl, ViewChanges};
use quorate_types::GroupId;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause after a failed attempt to catch up. An attempt fails at once while the replica does not run.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Copies the users and roles from this node's replica of the system group to `access`.
pub(super) struct UserCopy {
    pub(super) gateway: Gateway,
    pub(super) state: ClusterState,
    pub(super) access: AccessControl,
    /// Whether the copy waits until a user exists. Clients then get `NOT_READY` and retry, instead of a final refusal of the
    /// correct password.
    pub(super) needs_first_user: bool,
}

impl UserCopy {
    /// Waits until the replica has caught up, and then follows it. If that takes until `deadline`, the users on the disk are
    /// copied as outdated ones, so that an operator can see the status.
    pub(super) async fn run(self, deadline: Instant) {
        let mut caught_up = pin!(self.catch_up());

        if timeout_at(deadline, &mut caught_up).await.is_err() {
            if let Some(changes) = self.state.read(|system| self.access.changes_to(system)) {
                self.copy(&changes.outdated());
            }
            caught_up.await;
        }

        let state = self.state.clone();
        state.follow(|system| self.access.changes_to(system), |changes| self.copy(&changes)).await;
    }

    async fn catch_up(&self) {
        while self.gateway.caught_up_replica(GroupId::SYSTEM, self.gateway.deadline()).await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    fn copy(&self, changes: &ViewChanges) {
        let has_copied = self.access.is_ready() || self.access.is_outdated();

        if !self.needs_first_user || changes.stores_users() || has_copied {
            self.access.update(changes);
        }
    }
}
