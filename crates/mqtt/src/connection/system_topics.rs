//! Answers the health checks that subscribe below `$SYS`, with two of Mosquitto's names.
//!
//! These names never reach the session. So no client of any protocol can make a message appear there.

use super::Connection;
use quorate_types::mqtt::{Delivery, Message, Properties, Qos, TopicFilter, TopicPath};
use std::time::Duration;

/// Whether a bridge of Mosquitto reports its state with this name. A refusal would keep it from connecting.
pub(super) fn is_state_of_bridge(name: &str) -> bool {
    name.starts_with("$SYS/broker/connection/") && name.ends_with("/state")
}

impl Connection {
    /// Sets the uptime of the node, for the next answer to a subscription.
    pub fn set_uptime(&mut self, uptime: Duration) {
        self.uptime = uptime;
    }

    /// Sends the current values, like retained messages.
    pub(super) fn send_system_values(&mut self, filters: &[TopicFilter]) {
        let values = [
            ("$SYS/broker/version", format!("Quorate version {}", env!("CARGO_PKG_VERSION"))),
            ("$SYS/broker/uptime", format!("{} seconds", self.uptime.as_secs())),
        ];

        for (name, value) in values {
            let wanted =
                TopicPath::parse(name).ok().filter(|name| filters.iter().any(|filter| filter.matches(name)));
            let Some(topic) = wanted else { continue };

            let message = Message {
                topic,
                payload: value.into(),
                qos: Qos::AtMostOnce,
                retain: true,
                properties: Properties::default(),
            };
            let delivery =
                Delivery { message, packet_id: 0, is_duplicate: false, subscription_ids: Vec::new() };
            if self.output.limit.allows(&delivery) {
                self.output.send_message(&delivery);
            }
        }
    }
}
