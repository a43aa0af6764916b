//! The state of MQTT: sessions, shared subscriptions, wills and retained messages.
//!
//! An *MQTT session* is a queue with a [`Session`](super::Session). A *shared subscription* is a queue that exists while a session has its
//! filter. Both are bound to `amq.topic`, so their messages are routed, leased and stored like all others.

mod level_index;
mod matching;
mod query;
mod retained;
mod retained_index;
mod rows;
mod shares;
mod usage;
mod view;
mod wills;

pub use super::queue::mqtt::{SESSION_PACKET_IDS, UnknownIds, session_packet_id};
pub use matching::{MqttFilters, MqttMatch};
pub(crate) use retained_index::{Author, RETAINED_MAX, RetainedMessage};
pub use usage::DeviceUsage;
pub(crate) use usage::name_of;
pub use view::{MqttSessionView, MqttStats, RetainedView};
pub use wills::DueWill;
pub(crate) use wills::{StoredWill, Wills};

use super::Queue;
use crate::message::options::MessageOptions;
use quorate_types::mqtt::Qos;
use retained_index::RetainedIndex;
use shares::Shares;

/// The state of MQTT that is not part of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MqttState {
    pub(crate) wills: Wills,
    pub(crate) retained: RetainedIndex,
    pub(crate) shares: Shares,
}

impl MqttState {
    /// Whether a session or a shared subscription would send a new message with QoS 1 or 2.
    pub(crate) fn needs_ack(&self, queue: &Queue, routing_key_list: &str, options: MessageOptions) -> bool {
        if options.mqtt.is_some_and(|mqtt| mqtt.qos == Qos::AtMostOnce) {
            return false;
        }

        match queue.mqtt_session() {
            Some(session) => session.keeps(routing_key_list),
            None => self.shares.has_acknowledging_member(queue.name()),
        }
    }
}
