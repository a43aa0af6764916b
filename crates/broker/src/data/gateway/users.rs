//! Orders a permission check after the changes of users and roles that have been confirmed.

use super::Gateway;
use quorate_auth::{AccessControl, Caller};
use quorate_machine::MqttUser;
use quorate_types::mqtt::ClientId;
use quorate_types::{GroupId, Reason, Refusal};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The copy of the users follows its replica within about this time.
const COPY_DELAY: Duration = Duration::from_millis(10);

impl Gateway {
    /// A caller with the current permissions of a session's or a will's user.
    pub(crate) fn device(&self, user: Option<&MqttUser>, client_id: &ClientId) -> Caller {
        self.inner
            .parts
            .access
            .as_ref()
            .zip(user)
            .map_or(Caller::Unrestricted, |(access, user)| access.device(user, client_id))
    }

    /// Waits until this node knows every confirmed change of users and roles. Call it before a denial destroys anything.
    ///
    /// # Errors
    /// A retryable refusal after the operation timeout.
    pub(crate) async fn catch_up_with_users(&self) -> Result<(), Refusal> {
        let Some(access) = &self.inner.parts.access else { return Ok(()) };
        let deadline = self.deadline();
        let replica = self.caught_up_replica(GroupId::SYSTEM, deadline).await?;

        while Instant::now() < deadline {
            if access.is_ready()
                && replica.read(|machine| {
                    machine.system().is_some_and(|system| access.changes_to(system).is_empty())
                })
            {
                return Ok(());
            }
            sleep(COPY_DELAY).await;
        }
        Err(Refusal::new(Reason::NotReady, "this node has not loaded the newest users yet: try again"))
    }

    /// Waits until the next request through this node is checked against the change of users or roles that the node has just made.
    ///
    /// # Errors
    /// As [`Self::catch_up_with_users`].
    pub(crate) async fn wait_for_access_change(&self) -> Result<(), Refusal> {
        if self.inner.parts.access.as_ref().is_some_and(AccessControl::is_ready) {
            return self.catch_up_with_users().await;
        }

        // The first users are created before any login can use them.
        self.caught_up_replica(GroupId::SYSTEM, self.deadline()).await.map(drop)
    }
}
