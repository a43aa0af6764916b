//! Read-only queries on MQTT sessions, wills and retained messages, for connections and for operators.

use super::{DueWill, MqttFilters, MqttSessionView, MqttStats, RetainedView, UnknownIds};
use crate::vhost::{Queue, Session, VhostState};
use crate::{MqttOp, PermissionsChecksum};
use quorate_types::mqtt::{ClientId, SESSION_PREFIX, SubscriptionOptions, TopicFilter, TopicPath};
use quorate_types::{ConsumerId, Millis, QueueName};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

impl VhostState {
    /// The sessions in the order of their client IDs, beginning behind `after`.
    pub fn mqtt_sessions<'a>(
        &'a self,
        after: Option<&ClientId>,
    ) -> impl Iterator<Item = MqttSessionView> + use<'a> {
        self.session_queues(after).filter_map(|queue| queue.view_session(&self.consumers, &self.mqtt.wills))
    }

    /// The queues of the sessions that have missed messages, and are still full or far behind. Takes time for each queue.
    pub fn full_mqtt_sessions(&self) -> impl Iterator<Item = &QueueName> {
        self.live_queues().filter(|queue| queue.is_missing_messages()).map(Queue::name)
    }

    /// The queues of the sessions and shared subscriptions that have no client, and are far behind. Takes time for each queue.
    pub fn absent_mqtt_subscribers(&self) -> impl Iterator<Item = &QueueName> {
        self.live_queues().filter(|queue| queue.is_absent_and_far_behind()).map(Queue::name)
    }

    /// The queues of the sessions that have [parked](crate::Verdict::Park) messages. Takes time for each queue.
    pub fn mqtt_sessions_with_parked_messages(&self) -> impl Iterator<Item = &QueueName> {
        let sessions = self.live_queues().filter(|queue| queue.mqtt_session().is_some());

        sessions.filter(|queue| queue.parked_runs().next().is_some()).map(Queue::name)
    }

    /// The operation that returns the parked messages of a connection's session. `None` if it has none that these permissions may
    /// allow. Repeat the same operation until then, so that the messages keep their order.
    pub fn mqtt_unpark(&self, consumer: ConsumerId, permissions: PermissionsChecksum) -> Option<MqttOp> {
        let queue = self.queues.get(&self.consumers.get(&consumer)?.queue);
        let queue = queue.filter(|queue| !queue.is_parked_under(permissions))?;

        Some(MqttOp::Unpark { consumer, to_end: queue.must_unpark_to_end()? })
    }

    /// Whether a connection's session may park another message that it would send with QoS 0.
    pub fn mqtt_parks_qos_0(&self, consumer: ConsumerId) -> bool {
        let queue = self.consumers.get(&consumer).and_then(|found| self.queues.get(&found.queue));

        queue.is_some_and(Queue::parks_qos_0)
    }

    /// Looks up a session.
    pub fn mqtt_session(&self, client_id: &ClientId) -> Option<MqttSessionView> {
        self.find_queue(client_id.queue_name().as_str())?.view_session(&self.consumers, &self.mqtt.wills)
    }

    /// The current filters of a session, oldest first.
    pub fn mqtt_subscriptions(&self, client_id: &ClientId) -> Vec<(TopicFilter, SubscriptionOptions)> {
        let filters = self.session_named(client_id).into_iter().flat_map(|session| session.filters.current());

        filters.map(|stored| (stored.filter.clone(), stored.options)).collect()
    }

    /// The positions of the deliveries with QoS 2 that a client has received and has not completed, in order.
    pub fn mqtt_incomplete(&self, client_id: &ClientId) -> Vec<u64> {
        self.session_named(client_id)
            .into_iter()
            .flat_map(|session| session.received.iter().copied())
            .collect()
    }

    /// The packet identifiers that a client may remember from a lost history.
    pub fn mqtt_unknown_ids(&self, client_id: &ClientId) -> UnknownIds {
        self.session_named(client_id).map(|session| session.unknown_ids).unwrap_or_default()
    }

    /// The connection that a new one of this user would replace. `None` also if its node has failed, and so cannot answer
    /// [`crate::MqttOp::RequestFlush`].
    pub fn connection_to_flush(&self, client_id: &ClientId, user: Option<&str>) -> Option<ConsumerId> {
        let queue = self.find_queue(client_id.queue_name().as_str())?;
        let connection = queue.connection(&self.consumers)?;

        (queue.mqtt_session()?.admits(user) && connection.suspended_after.is_none()).then_some(connection.id)
    }

    /// Whether a connection has neither ended nor answered [`crate::MqttOp::RequestFlush`].
    pub fn awaits_flush(&self, connection: ConsumerId) -> bool {
        let queue = self.consumers.get(&connection).and_then(|found| self.queues.get(&found.queue));
        let queue = queue.filter(|queue| queue.has_connection(connection));

        queue.and_then(Queue::mqtt_session).is_some_and(|session| session.is_flush_requested)
    }

    /// The filters of a connection's session. `None` if the connection has ended.
    pub fn mqtt_filters(&self, consumer: ConsumerId) -> Option<MqttFilters> {
        let queue = self.consumers.get(&consumer)?.queue;
        let session = self.queues.get(&queue)?.mqtt_session()?;

        Some(MqttFilters(Arc::clone(&session.filters)))
    }

    /// The retained messages in the order of the levels of their names, beginning behind the name `after`.
    pub fn mqtt_retained<'a>(
        &'a self,
        after: Option<&TopicPath>,
    ) -> impl Iterator<Item = RetainedView> + use<'a> {
        self.mqtt.retained.sorted_after(after).filter_map(|offset| self.view_retained(offset))
    }

    /// The wills that are due at log time `now`, oldest first. A virtual host that is closed or being restored has none.
    pub fn due_wills(&self, now: Millis) -> impl Iterator<Item = DueWill> {
        let is_open = !self.is_closed() && !self.is_restoring();

        is_open.then(|| self.mqtt.wills.due(now)).into_iter().flatten()
    }

    /// Whether a will of this client is due at log time `now`. It must precede the messages of the client's next connection.
    pub fn has_due_will(&self, client_id: &ClientId, now: Millis) -> bool {
        self.mqtt.wills.first_due_of(client_id, now).is_some()
    }

    /// Takes time for each session.
    pub fn mqtt_stats(&self) -> MqttStats {
        let mut stats = MqttStats {
            retained: self.mqtt.retained.count(),
            wills: self.mqtt.wills.count(),
            ..MqttStats::default()
        };

        // Visiting all queues in their order is several times faster than looking up the sessions by name.
        for queue in self.queues.values().filter(|queue| queue.mqtt_session().is_some()) {
            stats.sessions += 1;
            stats.connected += u64::from(queue.has_consumers());
            stats.waiting += queue.counters().ready + queue.counters().delayed;
        }
        stats
    }

    pub(crate) fn session_named(&self, client_id: &ClientId) -> Option<&Session> {
        self.find_queue(client_id.queue_name().as_str())?.mqtt_session()
    }

    fn session_queues<'a>(&'a self, after: Option<&ClientId>) -> impl Iterator<Item = &'a Queue> + use<'a> {
        let after = after.map(ClientId::queue_name);
        let start = after.as_ref().map_or(SESSION_PREFIX, |name| name.as_str());

        let later = self.queue_names.range::<str, _>((Excluded(start), Unbounded));
        later
            .take_while(|(name, _)| name.as_str().starts_with(SESSION_PREFIX))
            .filter_map(|(_, id)| self.queues.get(id))
    }

    pub(super) fn view_retained(&self, offset: u64) -> Option<RetainedView> {
        let message = self.mqtt.retained.get(offset)?;
        let topic = self.topics.get(&self.mqtt.retained.topic?)?;
        let (first, block) = topic.block_at(offset)?;

        Some(RetainedView {
            name: message.name.clone(),
            topic: topic.id(),
            offset,
            bytes: block.bytes_of(offset - first, 1),
            stored_at: block.timestamp,
            expires_at: message.expires_at,
        })
    }
}
