//! Decides which forbidden messages wait in their session, and offers them again when the permissions have changed.

use super::session::MqttSession;
use crate::messaging::VhostClient;
use quorate_auth::Dialect;
use quorate_machine::{MqttOp, PermissionsChecksum};
use quorate_types::mqtt::TopicFilter;
use quorate_types::{ConsumerId, Refusal};

/// Limits the time for a forbidden name, which thousands of filters can match.
const FILTERS_MAX: usize = 32;

impl VhostClient {
    /// Whether a forbidden message must be [parked](quorate_machine::Verdict::Park), because its user may make none of the
    /// subscriptions that match it.
    pub(super) fn must_park<'f>(&self, filters: impl Iterator<Item = &'f TopicFilter>) -> bool {
        let is_forbidden =
            |filter| self.evaluate(Dialect::RabbitMq, |rules| rules.subscription(filter)).is_err();

        self.machine_version() >= 3 && filters.take(FILTERS_MAX).all(is_forbidden)
    }

    pub(super) fn permissions_checksum(&self) -> PermissionsChecksum {
        self.client.caller.permissions_checksum(self.name.as_str())
    }

    fn next_unpark(&self, consumer: ConsumerId) -> Result<Option<MqttOp>, Refusal> {
        let permissions = self.permissions_checksum();

        self.read(|state| state.mqtt_unpark(consumer, permissions))
    }
}

impl MqttSession {
    /// Makes all parked messages ready, unless the same permissions have forbidden them. A message that is still forbidden is parked
    /// again at its delivery.
    pub(super) async fn unpark_after_change(&mut self) -> Result<(), Refusal> {
        let needs_check = std::mem::take(&mut self.has_parked) || self.vhost.next_unpark(self.id)?.is_some();
        if !needs_check {
            return Ok(());
        }

        let own = self.sources.iter_mut().find(|source| source.share.is_none());
        let Some(source) = own else { return Ok(()) };

        // Later messages that are already leased must not overtake the parked ones.
        source.consumer.change_credit(0).await?.await?;
        source.consumer.release_unsent().await?;
        source.is_blocked = false;

        let next_op = || self.vhost.next_unpark(self.id);
        if let Some(op) = next_op()? {
            while next_op()?.is_some() {
                self.vhost.submit_mqtt(op.clone()).await?.await?;
                self.vhost.catch_up().await?;
            }
        }

        let credit = source.consumer.credit();
        source.consumer.change_credit(credit).await?.await
    }
}
