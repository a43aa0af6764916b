//! The part of a queue that makes it an MQTT session, and the rules in which such a queue differs from others.
//!
//! A client with QoS 2 remembers the packet identifier of a message until the broker releases it, and discards any other
//! message with that identifier. So the identifier must be the same on every node, it must not be used twice, and a message
//! that may have been sent must stay until the client has answered.

use super::MqttState;
use super::filters::Filters;
use crate::context::Context;
use crate::message::options::MessageOptions;
use crate::rows::RowKey;
use crate::shard::{Queue, ReadyRun};
use quorate_types::mqtt::{Qos, TopicPath};
use quorate_types::{Millis, routing_keys};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The messages of a session use the packet identifiers from 1 to this one. The other half is for shared subscriptions.
pub const SESSION_PACKET_IDS: u16 = 1 << 15;

/// The packet identifier of the message at a position of a session's queue.
pub fn session_packet_id(position: u64) -> u16 {
    1 + u16::try_from(position % u64::from(SESSION_PACKET_IDS)).unwrap_or_default()
}

/// The state of an MQTT session (MQTT 5 §4.1), apart from its messages. It is stored in the row of its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// Only this user may connect. `None` if authentication is disabled.
    pub(crate) user: Option<String>,
    /// When the last connection began or ended.
    pub(crate) since: Millis,
    /// The number of the last connection's will, which may already have been published.
    pub(crate) will: Option<u64>,
    /// Whether the client's next connection waits for [`crate::MqttOp::ConfirmFlush`].
    pub(crate) is_flush_requested: bool,
    /// The ready messages below this position may have been sent. They do not expire, and are neither evicted nor purged.
    pub(crate) sent_below: u64,
    /// The identifiers of the client's messages with QoS 2 that are stored, and that the client has not released.
    pub(crate) published: BTreeSet<u16>,
    /// The positions of the deliveries with QoS 2 that the client has received, and has not completed.
    pub(crate) received: BTreeSet<u64>,
    /// Each filter has a row of its own. The connection shares them while it [matches messages](super::MqttFilters).
    #[serde(skip)]
    pub(crate) filters: Arc<Filters>,
}

impl Session {
    /// Whether a user may connect to the session.
    pub(crate) fn admits(&self, user: Option<&str>) -> bool {
        self.user.as_deref().zip(user).is_none_or(|(owner, user)| owner == user)
    }

    pub(crate) fn filters_mut(&mut self) -> &mut Filters {
        Arc::make_mut(&mut self.filters)
    }

    /// Whether a filter with QoS 1 or 2 asks for a new message.
    fn keeps(&self, routing_key_list: &str) -> bool {
        let Some(name) = routing_keys(routing_key_list).next().and_then(TopicPath::of_routing_key) else {
            return false;
        };

        self.filters.may_keep(&name)
    }
}

impl MqttState {
    /// Whether a new message waits in a session or a shared subscription while no client is connected. It does unless it would be
    /// delivered with QoS 0.
    pub(crate) fn keeps_while_absent(
        &self,
        queue: &Queue,
        routing_key_list: &str,
        options: MessageOptions,
    ) -> bool {
        if options.mqtt.is_some_and(|mqtt| mqtt.qos == Qos::AtMostOnce) {
            return false;
        }

        match &queue.mqtt {
            Some(session) => session.keeps(routing_key_list),
            None => self.shares.has_acknowledging_member(&queue.name),
        }
    }
}

impl Queue {
    /// The MQTT session, if its client is not connected.
    pub(crate) fn absent_session(&self) -> Option<&Session> {
        self.mqtt.as_deref().filter(|_| self.consumers.is_empty())
    }

    /// Whether this is a session or a shared subscription to which no client is connected.
    pub(crate) fn lacks_mqtt_client(&self) -> bool {
        self.config.queue_type.is_mqtt() && self.consumers.is_empty()
    }

    /// See [`Session::sent_below`]. 0 in other queues.
    pub(crate) fn sent_below(&self) -> u64 {
        self.mqtt.as_ref().map_or(0, |session| session.sent_below)
    }

    /// How many messages from the first ready `position` on can be leased without sharing a packet identifier.
    pub(crate) fn free_packet_ids(&self, position: u64) -> u64 {
        let Some(session) = &self.mqtt else { return u64::MAX };
        let in_use = self.leases.keys().next().into_iter().chain(session.received.first());
        let oldest = in_use.fold(position, |oldest, used| oldest.min(*used));

        u64::from(SESSION_PACKET_IDS).saturating_sub(position - oldest)
    }

    /// Records that the messages below `end` are leased, and so may be sent.
    pub(crate) fn mark_sent(&mut self, end: u64, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.sent_below = session.sent_below.max(end);
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Makes the messages of an ended lease ready again.
    pub(crate) fn put_back(&mut self, position: u64, mut run: ReadyRun, ctx: &mut Context) {
        match &mut self.mqtt {
            // A session's messages are sent in order, so no later one was sent either.
            Some(session) if run.attempts == 0 => session.sent_below = session.sent_below.min(position),
            Some(_) => run.label = run.label.without_expiry(),
            None => {}
        }

        self.put_ready(position, run, ctx);
    }

    /// The position at which delayed messages become ready. In a session they move to the end, because the packet identifiers
    /// of their old positions may be in use.
    pub(crate) fn position_after_delay(&mut self, position: u64, count: u64) -> u64 {
        if self.mqtt.is_some() { self.positions_at_end(count) } else { position }
    }
}
