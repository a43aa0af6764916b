//! Applies changed permissions to an open MQTT connection. A lost permission removes neither a subscription nor a message.

use super::session::{MqttSession, Share};
use super::subscriptions::join_share;
use quorate_machine::MqttOp;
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

        if self.withheld_since.take().is_some() {
            Box::pin(self.offer_withheld()).await?;
        }
        Box::pin(self.follow_shares()).await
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

    /// The unsent messages return to the session first, so that they do not overtake the withheld ones.
    async fn offer_withheld(&mut self) -> Result<(), Refusal> {
        let Some(source) = self.sources.iter_mut().find(|source| source.share.is_none()) else {
            return Ok(());
        };

        source.consumer.change_credit(0).await?.await?;
        source.consumer.release_unsent().await?;
        source.is_blocked = false;

        drop(self.vhost.submit_mqtt(MqttOp::Reoffer { consumer: self.id }).await?);
        source.consumer.change_credit(source.consumer.credit()).await.map(drop)
    }
}
