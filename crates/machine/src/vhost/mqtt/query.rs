//! Read-only views of MQTT sessions and retained messages, for connections and for operators.

use super::filters::Filters;
use super::{Session, UnknownIds};
use crate::MqttUser;
use crate::vhost::{Queue, VhostState};
use quorate_types::mqtt::{ClientId, Qos, SESSION_PREFIX, SubscriptionOptions, TopicFilter, TopicPath};
use quorate_types::{ConsumerId, Millis, NodeId, QueueId, QueueName, TopicId};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

/// An MQTT session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttSessionView {
    /// The name of the session.
    pub client_id: ClientId,
    /// The user to which it belongs. `None` if authentication is disabled.
    pub user: Option<MqttUser>,
    /// The node to which the client is connected. `None` while it is absent.
    pub node: Option<NodeId>,
    /// The log time since which the client is connected or absent.
    pub since: Millis,
    /// How long the session outlives a connection. `None` means forever.
    pub expiry: Option<Duration>,
    /// When the session ends unless the absent client returns.
    pub expires_at: Option<Millis>,
    /// Number of filters, including shared subscriptions.
    pub subscriptions: u64,
    /// Number of messages that are not leased.
    pub waiting: u64,
    /// Number of messages that are leased to the connection.
    pub unacked: u64,
    /// Number of messages that were lost because the session was full, or far behind.
    pub missed: u64,
    /// The messages that have ended without an ack, for any cause.
    pub losses: Vec<crate::Loss>,
    /// The topic name of the will, until it is published.
    pub will_topic: Option<TopicPath>,
}

/// A retained message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedView {
    /// Its topic name.
    pub name: TopicPath,
    /// The topic from which it can be read.
    pub topic: TopicId,
    /// Its offset in that topic.
    pub offset: u64,
    /// Its approximate stored size.
    pub bytes: u64,
    /// The log time of its publish.
    pub stored_at: Millis,
    /// When it is removed.
    pub expires_at: Option<Millis>,
}

/// The totals of a virtual host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MqttStats {
    /// Number of sessions.
    pub sessions: u64,
    /// Number of sessions whose client is connected.
    pub connected: u64,
    /// Number of messages in sessions that are not leased.
    pub waiting: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// Number of wills that are not published.
    pub wills: u64,
}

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
pub struct MqttFilters(Arc<Filters>);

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

impl VhostState {
    /// The sessions in the order of their client IDs, beginning behind `after`.
    pub fn mqtt_sessions<'a>(
        &'a self,
        after: Option<&ClientId>,
    ) -> impl Iterator<Item = MqttSessionView> + use<'a> {
        self.session_queues(after).filter_map(|queue| self.view_session(queue))
    }

    /// The queues of the sessions that have missed messages, and are still full or far behind. Takes time for each session.
    pub fn full_mqtt_sessions(&self) -> impl Iterator<Item = &QueueName> {
        let full = self.session_queues(None).filter(|queue| {
            // A limit in bytes is rarely met exactly.
            let is_full = queue
                .config
                .backlog
                .exceeded_by(queue.counted_messages() + 1, queue.counted_bytes().saturating_mul(2))
                .is_some();
            queue.mqtt.as_ref().is_some_and(|session| session.missed > 0)
                && (is_full
                    || queue.dead_letters_block_publishes()
                    || (!queue.consumers.is_empty() && queue.skips_qos_0()))
        });
        full.map(|queue| &queue.name)
    }

    /// Looks up a session.
    pub fn mqtt_session(&self, client_id: &ClientId) -> Option<MqttSessionView> {
        self.view_session(self.find_queue(client_id.queue_name().as_str())?)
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
        let connection = self.consumers.get(queue.consumers.first()?)?;

        (queue.mqtt.as_ref()?.admits(user) && connection.suspended_after.is_none()).then_some(connection.id)
    }

    /// Whether a connection has neither ended nor answered [`crate::MqttOp::RequestFlush`].
    pub fn awaits_flush(&self, connection: ConsumerId) -> bool {
        let queue = self.consumers.get(&connection).and_then(|found| self.queues.get(&found.queue));
        let queue = queue.filter(|queue| queue.consumers.contains(&connection));

        queue.and_then(|queue| queue.mqtt.as_ref()).is_some_and(|session| session.is_flush_requested)
    }

    /// The filters of a connection's session. `None` if the connection has ended.
    pub fn mqtt_filters(&self, consumer: ConsumerId) -> Option<MqttFilters> {
        self.mqtt_filters_of(self.consumers.get(&consumer)?.queue)
    }

    /// The filters of the session that has this queue.
    pub fn mqtt_filters_of(&self, queue: QueueId) -> Option<MqttFilters> {
        let session = self.queues.get(&queue)?.mqtt.as_ref()?;

        Some(MqttFilters(Arc::clone(&session.filters)))
    }

    /// The retained messages in the order of the levels of their names, beginning behind the name `after`.
    pub fn mqtt_retained<'a>(
        &'a self,
        after: Option<&TopicPath>,
    ) -> impl Iterator<Item = RetainedView> + use<'a> {
        self.mqtt.retained.sorted_after(after).filter_map(|offset| self.view_retained(offset))
    }

    /// Takes time for each session.
    pub fn mqtt_stats(&self) -> MqttStats {
        let mut stats = MqttStats {
            retained: self.mqtt.retained.count(),
            wills: self.mqtt.wills.count(),
            ..MqttStats::default()
        };

        for queue in self.session_queues(None) {
            stats.sessions += 1;
            stats.connected += u64::from(!queue.consumers.is_empty());
            stats.waiting += queue.counters.ready + queue.counters.delayed;
        }
        stats
    }

    pub(crate) fn session_named(&self, client_id: &ClientId) -> Option<&Session> {
        self.find_queue(client_id.queue_name().as_str())?.mqtt.as_deref()
    }

    pub(super) fn session_queues<'a>(
        &'a self,
        after: Option<&ClientId>,
    ) -> impl Iterator<Item = &'a Queue> + use<'a> {
        let after = after.map(ClientId::queue_name);
        let start = after.as_ref().map_or(SESSION_PREFIX, |name| name.as_str());

        let later = self.queue_names.range::<str, _>((Excluded(start), Unbounded));
        later
            .take_while(|(name, _)| name.as_str().starts_with(SESSION_PREFIX))
            .filter_map(|(_, id)| self.queues.get(id))
    }

    fn view_session(&self, queue: &Queue) -> Option<MqttSessionView> {
        let session = queue.mqtt.as_ref()?;
        let lifetime = queue.config.lifetime;
        let connection = queue.consumers.first().and_then(|id| self.consumers.get(id));
        let will = session.will.and_then(|number| self.mqtt.wills.get(number));

        Some(MqttSessionView {
            client_id: ClientId::of_queue(queue.name.as_str())?,
            user: session.user.clone(),
            node: connection.map(|consumer| consumer.node),
            since: session.since,
            expiry: if lifetime.delete_when_unused { Some(Duration::ZERO) } else { lifetime.expires_after },
            expires_at: queue.expires_at,
            subscriptions: session.filters.current_count() as u64,
            waiting: queue.counters.ready + queue.counters.delayed,
            unacked: queue.counters.leased,
            missed: session.missed,
            losses: queue.activity.losses.clone(),
            will_topic: will.map(|stored| stored.will.topic.clone()),
        })
    }

    pub(super) fn view_retained(&self, offset: u64) -> Option<RetainedView> {
        let message = self.mqtt.retained.get(offset)?;
        let topic = self.topics.get(&self.mqtt.retained.topic?)?;
        let (first, block) = topic.block_at(offset)?;

        Some(RetainedView {
            name: message.name.clone(),
            topic: topic.id,
            offset,
            bytes: block.bytes_of(offset - first, 1),
            stored_at: block.timestamp,
            expires_at: message.expires_at,
        })
    }
}
