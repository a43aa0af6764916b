//! Applies changed permissions to an open MQTT connection. A lost permission removes no subscription.

use super::session::{MqttSession, Share};
use super::subscriptions::join_share;
use quorate_types::Refusal;
use std::sync::Arc;

impl MqttSession {
    /// Applies changed permissions.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED` if the client may no longer use the virtual host or its session.
    pub async fn check_access(&mut self) -> Result<(), Refusal> {
        self.vhost.check_access()?;

        let session = self.vhost.read(|state| state.mqtt_session(&self.client_id))?;
        if session.is_some_and(|session| session.subscriptions > 0) {
            self.vhost.authorize("consume", |rules| rules.session())?;
        }
        Box::pin(self.unpark_after_change()).await?;
        Box::pin(self.follow_shares()).await
    }

    /// Must pass before a forbidden message is removed or parked. The denial could come from an outdated copy of the users, or from the loss
    /// of the whole session's permissions, which only closes the connection.
    pub(super) async fn check_session_with_newest_users(&mut self) -> Result<(), Refusal> {
        self.vhost.gateway.catch_up_with_users().await?;
        self.vhost.check_access()?;

        Ok(self.vhost.authorize("consume", |rules| rules.session())?)
    }

    /// Consumes from exactly those shared subscriptions of the session that the user may use.
    pub(super) async fn follow_shares(&mut self) -> Result<(), Refusal> {
        for (filter, options) in self.shares.clone() {
            let is_allowed = self.vhost.authorize("consume", |rules| rules.subscription(&filter)).is_ok();

            if !is_allowed {
                self.sources.retain(|source| !source.is_for(&filter));
            } else if !self.sources.iter().any(|source| source.is_for(&filter) && !source.is_leaving) {
                let joining =
                    join_share(Arc::clone(&self.vhost), Share { filter, options }, self.in_flight.limit());
                self.sources.push_back(joining.await?);
            }
        }
        Ok(())
    }
}
