//! Adds and removes the filters of an MQTT session, with their bindings and shared subscriptions.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::Start;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::vhost::{SessionFilter, VhostState};
use quorate_topology::{QueueType, Settings};
use quorate_types::mqtt::{self, RetainHandling, Subscription, TopicFilter};
use quorate_types::{ConsumerId, QueueId, QueueName, TopicName};

impl VhostState {
    /// Applies [`crate::MqttOp::Subscribe`].
    pub(crate) fn subscribe(
        &mut self,
        consumer: ConsumerId,
        subscription: &Subscription,
        ctx: &mut Context,
    ) -> Reply {
        let Subscription { filter, options, retain_handling } = subscription;
        let queue = self.connected_queue_mut(consumer)?;
        let id = queue.id();
        queue.make_room_for_filter(filter, ctx);

        let session = self.session_of_connection(consumer)?;
        session.check_room_for(filter, &ctx.limits)?;
        let former = session.filters.find(filter).map(|(number, stored)| (number, stored.clone()));
        let is_unchanged = former.as_ref().is_some_and(|(_, stored)| stored.options == *options);

        let wants_retained = match retain_handling {
            _ if filter.group().is_some() => false,
            RetainHandling::Always => true,
            RetainHandling::IfNew => former.is_none(),
            RetainHandling::Never => false,
        };
        if wants_retained {
            self.connected_queue(consumer)?.check_retained_copies(ctx)?;
        }
        if former.is_none() {
            self.bind_filter(id, filter, ctx)?;
        }

        let from = self.connected_queue(consumer)?.next_position();
        if wants_retained {
            self.enqueue_retained(id, subscription, ctx);
        }

        // Many clients repeat their filters after each reconnect. The former ones would stay until the backlog is settled.
        let retained_until = self.connected_queue(consumer)?.next_position();
        if is_unchanged && retained_until == from {
            return Ok(Answer::Done);
        }

        // The new filter joins its shared subscription first, so that the former one is not the last member.
        let stored =
            SessionFilter { filter: filter.clone(), options: *options, from, retained_until, until: None };
        self.mqtt.shares.join(&stored);
        if let Some((number, former)) = former {
            self.connected_queue_mut(consumer)?.end_filter(number, from, ctx);
            self.leave_share(&former, ctx);
        }

        self.last_binding += 1;
        let number = self.last_binding;
        self.connected_queue_mut(consumer)?.add_filter(number, stored, ctx);

        // A higher QoS can give waiting dead letters a route without a new binding.
        ctx.rerouted_topics.extend(self.topic_names.get(mqtt::TOPIC).map(|topic| (topic, Some(id))));
        Ok(Answer::Done)
    }

    /// Applies [`crate::MqttOp::Unsubscribe`].
    pub(crate) fn unsubscribe(
        &mut self,
        consumer: ConsumerId,
        filter: &TopicFilter,
        ctx: &mut Context,
    ) -> Reply {
        let found = self.session_of_connection(consumer)?.filters.find(filter);
        let (number, stored) = found.ok_or_else(|| OpError::MqttFilterNotFound(filter.clone()))?;
        let stored = stored.clone();

        let queue = self.connected_queue_mut(consumer)?;
        let id = queue.id();
        queue.end_filter(number, queue.next_position(), ctx);

        match filter.group() {
            Some(_) => self.leave_share(&stored, ctx),
            None => self.unbind_filter(id, filter, ctx)?,
        }
        Ok(Answer::Done)
    }

    /// Prepares the filters of a session for a new connection. An operator or a policy may have deleted the queue of a shared
    /// subscription.
    pub(super) fn resume_filters(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        queue.forget_settled_filters(ctx);

        let shared = queue.mqtt_session().into_iter().flat_map(|session| session.filters.shared());
        for filter in Vec::from_iter(shared.cloned()) {
            // If this fails, the connection cannot attach to the queue, and reports that.
            if let Some(share) = filter.share_queue() {
                self.ensure_share(&share, &filter, ctx).ok();
            }
        }
    }

    /// If the filter is shared, counts one member less, and deletes the shared subscription with its last member.
    pub(super) fn leave_share(&mut self, stored: &SessionFilter, ctx: &mut Context) {
        let Some(name) = self.mqtt.shares.leave(stored) else { return };

        if let Some(share) = self.find_queue(name.as_str()) {
            ctx.count_steps(share.deletion_steps());
            self.start_queue_deletion(share.id(), ctx);
        }
    }

    /// Makes the messages of a new filter arrive. A refusal changes nothing.
    fn bind_filter(&mut self, id: QueueId, filter: &TopicFilter, ctx: &mut Context) -> Result<(), OpError> {
        if let Some(share) = filter.share_queue() {
            return self.ensure_share(&share, filter, ctx);
        }

        let Some(name) = self.queues.get(&id).expected().map(|queue| queue.name().clone()) else {
            return Ok(());
        };
        self.bind_to_mqtt_topic(&name, filter, ctx)
    }

    /// Creates the queue of a shared subscription with its binding, unless it exists.
    fn ensure_share(
        &mut self,
        name: &QueueName,
        filter: &TopicFilter,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        if self.queue_names.contains_key(name) {
            return Ok(());
        }
        self.topic_id(mqtt::TOPIC)?;
        self.declare_internal_queue(name, QueueType::MqttShare, Settings::new(), ctx)?;

        let bound = self.bind_to_mqtt_topic(name, filter, ctx);
        if bound.is_err() {
            self.start_queue_deletion(self.queue_id(name)?, ctx);
        }
        bound
    }

    fn bind_to_mqtt_topic(
        &mut self,
        queue: &QueueName,
        filter: &TopicFilter,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let selectors = [filter.binding().into()];

        self.bind(&mqtt_topic()?, queue, &selectors, Start::Latest, false, ctx).map(drop)
    }

    /// Removes the binding of an ended filter, unless another filter needs it. `a/+` and `a/*` have the same binding.
    fn unbind_filter(&mut self, id: QueueId, filter: &TopicFilter, ctx: &mut Context) -> Result<(), OpError> {
        let Some(queue) = self.queues.get(&id).expected() else { return Ok(()) };
        let Some(session) = queue.mqtt_session().expected() else { return Ok(()) };

        if filter.as_str().contains(['+', '*']) {
            ctx.count_steps(session.filters.count() as u64);
            if session.filters.current().any(|other| has_same_binding(&other.filter, filter)) {
                return Ok(());
            }
        }

        let name = queue.name().clone();
        self.unbind(&mqtt_topic()?, &name, &filter.binding().into(), ctx).map(drop)
    }
}

fn mqtt_topic() -> Result<TopicName, Invalid> {
    TopicName::parse(mqtt::TOPIC).map_err(|_| Invalid::TopicName)
}

fn has_same_binding(one: &TopicFilter, other: &TopicFilter) -> bool {
    let normalized = |byte| if byte == b'+' { b'*' } else { byte };

    one.as_str().bytes().map(normalized).eq(other.as_str().bytes().map(normalized))
}
