//! Decides which forbidden messages wait in their session, and returns them when a permission is corrected.

use super::session::MqttSession;
use crate::messaging::VhostClient;
use quorate_types::Refusal;
use quorate_types::mqtt::{TopicFilter, TopicPath};
use std::collections::BTreeMap;

/// Limits the time for a forbidden name, which thousands of filters can match.
const FILTERS_MAX: usize = 32;

/// The filters for which a connection has [parked](quorate_machine::Verdict::Park) messages, each with the name of one of them. They
/// spare it from reading those messages again after every change of a user.
#[derive(Default)]
pub(super) struct ParkedFilters(BTreeMap<TopicFilter, TopicPath>);

impl ParkedFilters {
    /// Whether a forbidden message must wait, because its user may make none of the subscriptions that match it. Remembers these then.
    pub(super) fn must_park<'f>(
        &mut self,
        vhost: &VhostClient,
        name: &TopicPath,
        filters: impl Iterator<Item = &'f TopicFilter>,
    ) -> bool {
        let filters = Vec::from_iter(filters.take(FILTERS_MAX));
        if vhost.machine_version() < 3 || filters.iter().any(|filter| may_subscribe(vhost, filter)) {
            return false;
        }

        for filter in filters {
            self.0.entry(filter.clone()).or_insert_with(|| name.clone());
        }
        true
    }

    fn is_any_allowed(&self, vhost: &VhostClient) -> bool {
        self.0.iter().any(|(filter, name)| {
            may_subscribe(vhost, filter)
                || vhost.evaluate(|rules| rules.receive_through(name, [filter].into_iter())).is_ok()
        })
    }
}

fn may_subscribe(vhost: &VhostClient, filter: &TopicFilter) -> bool {
    vhost.evaluate(|rules| rules.subscription(filter)).is_ok()
}

impl MqttSession {
    /// Offers the parked messages again if the new permissions allow some of them.
    pub(super) async fn unpark_if_allowed(&mut self) -> Result<(), Refusal> {
        if self.parked.is_any_allowed(&self.vhost) { self.unpark().await } else { Ok(()) }
    }

    /// Offers the messages again that earlier connections have parked.
    pub(super) async fn unpark_after_connect(&mut self) -> Result<(), Refusal> {
        let has_parked = self.vhost.read(|state| state.mqtt_unpark(self.id))?.is_some();

        if has_parked { Box::pin(self.unpark()).await } else { Ok(()) }
    }

    /// Makes all parked messages ready. A message that is still forbidden is parked again at its delivery.
    async fn unpark(&mut self) -> Result<(), Refusal> {
        let own = self.sources.iter_mut().find(|source| source.share.is_none());
        let Some(source) = own else { return Ok(()) };
        self.parked = ParkedFilters::default();

        // Later messages that are already leased must not overtake the parked ones.
        source.consumer.change_credit(0).await?.await?;
        source.consumer.release_unsent().await?;
        source.is_blocked = false;

        let next_op = || self.vhost.read(|state| state.mqtt_unpark(self.id));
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
