//! Decides from the filters of a session whether and how its client receives a message.

use crate::vhost::queue::mqtt::Filters;
use quorate_types::mqtt::{Qos, SubscriptionOptions, TopicFilter, TopicPath};
use std::sync::Arc;

/// The combined options of the subscriptions for which a message is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttMatch {
    /// The highest QoS that was granted.
    pub qos: Qos,
    /// Whether this is a retained message with which a subscription begins.
    pub is_retained: bool,
    /// Whether the delivery has the publisher's retain flag.
    pub retain_as_published: bool,
    /// The identifiers of the subscriptions.
    pub subscription_ids: Vec<u32>,
}

impl MqttMatch {
    /// Adds a matching subscription.
    #[must_use]
    pub fn with(mut self, options: SubscriptionOptions) -> Self {
        self.qos = self.qos.max(options.qos);
        self.retain_as_published |= options.retain_as_published;
        self.subscription_ids.extend(options.identifier);
        self
    }
}

/// The filters of a session at one moment. Thousands of them can match one name, so a connection matches its messages after it has
/// unlocked the replica. Drop this value soon: while it exists, a change of the filters copies them.
#[derive(Clone, Debug)]
pub struct MqttFilters(pub(super) Arc<Filters>);

impl MqttFilters {
    /// The filters that match the message at a position of the session.
    pub fn matching<'a>(
        &'a self,
        position: u64,
        name: &'a TopicPath,
    ) -> impl Iterator<Item = &'a TopicFilter> {
        self.0.applying_to(name, position).map(|stored| &stored.filter)
    }

    /// How the client receives the message at a position of its session. `is_own` says whether the client has published it.
    ///
    /// `None` if no filter asks for the message.
    pub fn find_match(&self, position: u64, name: &TopicPath, is_own: bool) -> Option<MqttMatch> {
        let mut found: Option<MqttMatch> = None;

        for stored in self.0.applying_to(name, position) {
            let is_wanted = !(is_own && stored.options.no_local);

            if position < stored.retained_until {
                let retained = MqttMatch { is_retained: true, ..MqttMatch::default() };
                return is_wanted.then(|| retained.with(stored.options));
            }
            if is_wanted {
                found = Some(found.unwrap_or_default().with(stored.options));
            }
        }
        found
    }
}
