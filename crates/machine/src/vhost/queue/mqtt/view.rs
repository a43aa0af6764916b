//! Describes an MQTT session to operators.

use crate::MqttSessionView;
use crate::vhost::mqtt::Wills;
use crate::vhost::{Consumer, Consumers, Queue};
use quorate_types::mqtt::ClientId;
use std::time::Duration;

impl Queue {
    /// The consumer through which the client of a session is connected.
    pub(crate) fn connection<'a>(&self, consumers: &'a Consumers) -> Option<&'a Consumer> {
        consumers.get(self.consumers.first()?)
    }

    /// `None` if this is not the queue of a session.
    pub(crate) fn view_session(&self, consumers: &Consumers, wills: &Wills) -> Option<MqttSessionView> {
        let session = self.mqtt.as_ref()?;
        let lifetime = self.config.lifetime;
        let will = session.will.and_then(|number| wills.get(number));

        Some(MqttSessionView {
            client_id: ClientId::of_queue(self.name.as_str())?,
            user: session.user.clone(),
            node: self.connection(consumers).map(|consumer| consumer.node),
            since: session.since,
            expiry: if lifetime.delete_when_unused { Some(Duration::ZERO) } else { lifetime.expires_after },
            expires_at: self.expires_at,
            subscriptions: session.filters.current_count() as u64,
            waiting: self.counters.ready + self.counters.delayed,
            unacked: self.counters.leased,
            missed: session.missed,
            losses: self.activity.losses.clone(),
            will_topic: will.map(|stored| stored.will.topic.clone()),
        })
    }

    /// Whether this is a session that has missed messages, and is still full or far behind.
    pub(crate) fn is_missing_messages(&self) -> bool {
        if self.mqtt.as_ref().is_none_or(|session| session.missed == 0) {
            return false;
        }

        // A limit in bytes is rarely met exactly.
        let excess = self
            .config
            .backlog
            .exceeded_by(self.counted_messages() + 1, self.counted_bytes().saturating_mul(2));

        excess.is_some() || self.misses_new_messages() || (!self.consumers.is_empty() && self.skips_qos_0())
    }
}
