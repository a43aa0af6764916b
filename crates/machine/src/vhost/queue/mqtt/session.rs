//! The state of an MQTT session, and the rules in which its queue differs from others.
//!
//! A client with QoS 2 remembers the packet identifier of a message until the broker releases it, and discards any other
//! message with that identifier. So the identifier must be the same on every node, and a message
//! that may have been sent must stay until the client has answered.

use super::UnknownIds;
use super::filters::Filters;
use super::retained_copies::Exempt;
use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::{Absence, Queue, ReadyRun, Removed};
use crate::{Cause, MqttUser, PermissionsChecksum};
use quorate_topology::QueueType;
use quorate_types::mqtt::{ClientId, TopicPath};
use quorate_types::{Millis, routing_keys};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The messages of a session use the packet identifiers from 1 to this one. A connection chooses freely among the others.
pub const SESSION_PACKET_IDS: u16 = 1 << 15;

/// The packet identifier of the message at a position of a session's queue.
pub fn session_packet_id(position: u64) -> u16 {
    1 + u16::try_from(position % u64::from(SESSION_PACKET_IDS)).unwrap_or_default()
}

/// The state of an MQTT session (MQTT 5 §4.1), apart from its messages. It is stored in the row of its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// Only this user may connect. `None` if authentication is disabled.
    pub(crate) user: Option<MqttUser>,
    /// The number of the last connection. Later connections, filters and wills of the virtual host have higher numbers.
    pub(crate) connection: u64,
    /// When the last connection began or ended.
    pub(crate) since: Millis,
    /// See [`crate::MqttConnect::absence_max`].
    pub(crate) absence_max: Option<Duration>,
    pub(crate) absence: Absence,
    /// The number of the last connection's will, which may already have been published.
    pub(crate) will: Option<u64>,
    /// The size of the largest will so far. It stays in the budget of the user, so that the client can always return with it.
    pub(crate) will_bytes: u64,
    /// Whether the client's next connection waits for [`crate::MqttOp::ConfirmFlush`].
    pub(crate) is_flush_requested: bool,
    /// All ready messages below this position may have been sent. Such messages do not expire, and are neither evicted nor purged.
    pub(crate) sent_below: u64,
    /// Number of messages that were lost because the session was full, or far behind.
    pub(crate) missed: u64,
    /// The identifiers of the client's messages with QoS 2 that are stored, and that the client has not released.
    /// Each has the checksum of its message.
    pub(crate) published: BTreeMap<u16, u16>,
    /// The positions of the deliveries with QoS 2 that the client has received, and has not completed.
    pub(crate) received: BTreeSet<u64>,
    pub(crate) unknown_ids: UnknownIds,
    pub(crate) exempt: Exempt,
    /// Each filter has a row of its own. The connection shares them while it [matches messages](crate::MqttFilters).
    #[serde(skip)]
    pub(crate) filters: Arc<Filters>,
    /// The permissions that have forbidden all parked messages. `None` if some may be allowed. It has a row of its own.
    #[serde(skip)]
    pub(crate) parked_under: Option<PermissionsChecksum>,
}

impl Session {
    /// Whether a user may connect to the session.
    pub(crate) fn admits(&self, user: Option<&str>) -> bool {
        self.user.as_ref().zip(user).is_none_or(|(owner, user)| owner.name == user)
    }

    pub(super) fn filters_mut(&mut self) -> &mut Filters {
        Arc::make_mut(&mut self.filters)
    }

    /// Whether a filter with QoS 1 or 2 asks for a new message.
    pub(crate) fn keeps(&self, routing_key_list: &str) -> bool {
        let Some(name) = routing_keys(routing_key_list).next().and_then(TopicPath::of_routing_key) else {
            return false;
        };

        self.filters.may_keep(&name)
    }
}

impl Queue {
    /// The MQTT session, if this is the queue of one.
    pub(crate) fn mqtt_session(&self) -> Option<&Session> {
        self.mqtt.as_deref()
    }

    /// The MQTT session, if its client is not connected.
    pub(crate) fn absent_session(&self) -> Option<&Session> {
        self.mqtt.as_deref().filter(|_| self.consumers.is_empty())
    }

    /// See [`Session::sent_below`]. 0 in other queues.
    pub(crate) fn sent_below(&self) -> u64 {
        self.mqtt.as_ref().map_or(0, |session| session.sent_below)
    }

    /// Records that the messages before `end` are leased, and so may be sent.
    pub(crate) fn mark_sent(&mut self, end: u64, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.sent_below = session.sent_below.max(end);
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Updates [`Session::missed`]. An absent client expects no message with QoS 0.
    pub(crate) fn count_missed(&mut self, cause: Cause, removed: &Removed<'_>, ctx: &mut Context) {
        let Some(session) = &mut self.mqtt else { return };
        let is_behind =
            cause == Cause::Skipped && matches!(removed, Removed::Arriving(..)) && !self.consumers.is_empty();

        if is_behind || matches!(cause, Cause::Refused | Cause::OverLimit) {
            session.missed = session.missed.saturating_add(removed.messages().count);
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Makes the messages of an ended lease ready again.
    pub(crate) fn put_back(&mut self, position: u64, mut run: ReadyRun, ctx: &mut Context) {
        match &mut self.mqtt {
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

    /// Takes the session out of a queue that is being deleted, and removes its other rows.
    pub(crate) fn end_session(&mut self, ctx: &mut Context) -> Option<Box<Session>> {
        self.set_parked_under(None, ctx);
        let session = self.mqtt.take()?;

        for (number, _) in session.filters.iter() {
            ctx.touch(RowKey::MqttFilter(self.id, number));
        }
        Some(session)
    }

    /// Whether exactly the queues of sessions have one, and only sent messages are protected.
    pub(crate) fn has_valid_session(&self) -> bool {
        let is_session = self.config.queue_type == QueueType::MqttSession;
        let Some(session) = &self.mqtt else { return !is_session };

        is_session
            && ClientId::of_queue(self.name.as_str()).is_some()
            && self.ready.iter().all(|(position, run)| position >= session.sent_below || run.attempts > 0)
    }
}
