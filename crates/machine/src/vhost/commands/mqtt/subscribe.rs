//! Adds and removes the filters of an MQTT session, with their bindings and shared subscriptions.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::Start;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::STEPS_PER_BINDING;
use crate::vhost::{SessionFilter, VhostState};
use quorate_topology::{QueueType, Settings};
use quorate_types::mqtt::{self, RetainHandling, Subscription, TopicFilter};
use quorate_types::{ConsumerId, QueueId, QueueName, TopicName};

/// The most shared subscriptions of a session. Each needs a consumer.
const SHARES_MAX: usize = 100;

/// A session settles almost all of its messages in order. So the search for unneeded filters ends after this many needed ones.
const NEEDED_FILTERS_MAX: usize = 8;

/// A session has room for this many versions of each filter: the current one, the last one, and one for a message that is stuck.
const VERSIONS: usize = 3;

impl VhostState {
    /// Applies [`crate::MqttOp::Subscribe`].
    pub(crate) fn subscribe(
        &mut self,
        consumer: ConsumerId,
        subscription: &Subscription,
        ctx: &mut Context,
    ) -> Reply {
        let Subscription { filter, options, retain_handling } = subscription;
        let id = self.queue_of_connection(consumer)?;
        self.forget_settled_filters(id, NEEDED_FILTERS_MAX, ctx);

        // One stuck message needs all filters of its time, so the search from the oldest ends before the later versions.
        let versions = self.session_of_connection(consumer)?.filters.versions(filter);
        let ended = versions.filter_map(|(number, stored)| stored.until.map(|_| number));
        for number in Vec::from_iter(ended.take(VERSIONS)) {
            self.forget_if_settled(id, number, ctx);
        }

        let filters = &self.session_of_connection(consumer)?.filters;
        let former = filters.find(filter).map(|(number, stored)| (number, stored.clone()));
        let is_unchanged = former.as_ref().is_some_and(|(_, stored)| stored.options == *options);
        let max = ctx.limits.bindings_max;
        refuse_if!(
            (former.is_none() && filters.current_count() >= max as usize)
                || filters.count() >= VERSIONS * max as usize,
            Limit::MqttFilters { max }
        );

        let adds_share = former.is_none() && filter.group().is_some();
        refuse_if!(
            adds_share && filters.shared().count() >= SHARES_MAX,
            Limit::MqttShares { max: SHARES_MAX }
        );

        let wants_retained = match retain_handling {
            _ if filter.group().is_some() => false,
            RetainHandling::Always => true,
            RetainHandling::IfNew => former.is_none(),
            RetainHandling::Never => false,
        };
        if wants_retained {
            self.check_retained_copies(id, ctx)?;
        }
        if former.is_none() {
            self.bind_filter(id, filter, ctx)?;
        }

        let from = self.next_position_of(id);
        if wants_retained {
            self.enqueue_retained(id, subscription, ctx);
        }

        // Many clients repeat their filters after each reconnect. The former ones would stay until the backlog is settled.
        let retained_until = self.next_position_of(id);
        if is_unchanged && retained_until == from {
            return Ok(Answer::Done);
        }

        // The new filter joins its shared subscription first, so that the former one is not the last member.
        let stored =
            SessionFilter { filter: filter.clone(), options: *options, from, retained_until, until: None };
        self.mqtt.shares.join(&stored);
        if let Some((number, former)) = former {
            self.end_filter(id, number, from, ctx);
            self.leave_share(&former, ctx);
        }

        self.last_binding += 1;
        let number = self.last_binding;
        self.session_of_connection(consumer)?.filters_mut().insert(number, stored);
        ctx.touch(RowKey::MqttFilter(id, number));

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
        let id = self.queue_of_connection(consumer)?;
        let found = self.session_of_connection(consumer)?.filters.find(filter);
        let (number, stored) = found.ok_or_else(|| OpError::MqttFilterNotFound(filter.clone()))?;
        let stored = stored.clone();

        let until = self.next_position_of(id);
        self.end_filter(id, number, until, ctx);

        match filter.group() {
            Some(_) => self.leave_share(&stored, ctx),
            None => self.unbind_filter(id, filter, ctx)?,
        }
        Ok(Answer::Done)
    }

    /// Prepares the filters of a session for a new connection. An operator or a policy may have deleted the queue of a shared
    /// subscription.
    pub(super) fn resume_filters(&mut self, id: QueueId, ctx: &mut Context) {
        self.forget_settled_filters(id, usize::MAX, ctx);

        let session = self.queues.get(&id).and_then(|queue| queue.mqtt.as_ref());
        for filter in
            Vec::from_iter(session.into_iter().flat_map(|session| session.filters.shared()).cloned())
        {
            // If this fails, the connection cannot attach to the queue, and reports that.
            if let Some(share) = filter.share_queue() {
                self.ensure_share(&share, &filter, ctx).ok();
            }
        }
    }

    /// Makes the messages of a new filter arrive. A refusal changes nothing.
    fn bind_filter(&mut self, id: QueueId, filter: &TopicFilter, ctx: &mut Context) -> Result<(), OpError> {
        if let Some(share) = filter.share_queue() {
            return self.ensure_share(&share, filter, ctx);
        }

        let Some(name) = self.queues.get(&id).expected().map(|queue| queue.name.clone()) else {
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
        let Some(session) = queue.mqtt.as_ref().expected() else { return Ok(()) };

        if filter.as_str().contains(['+', '*']) {
            ctx.count_steps(session.filters.count() as u64);
            if session.filters.current().any(|other| has_same_binding(&other.filter, filter)) {
                return Ok(());
            }
        }

        let name = queue.name.clone();
        self.unbind(&mqtt_topic()?, &name, &filter.binding().into(), ctx).map(drop)
    }

    /// Makes a filter apply to no message from `position` on.
    fn end_filter(&mut self, id: QueueId, number: u64, position: u64, ctx: &mut Context) {
        if let Some(session) = self.queues.get_mut(&id).and_then(|queue| queue.mqtt.as_mut()) {
            session.filters_mut().end(number, position);
            ctx.touch(RowKey::MqttFilter(id, number));
        }

        self.forget_if_settled(id, number, ctx);
    }

    /// Removes the ended filters that apply to no unsettled message, oldest first.
    fn forget_settled_filters(&mut self, id: QueueId, needed_max: usize, ctx: &mut Context) {
        let Some(queue) = self.queues.get(&id) else { return };
        let mut settled = Vec::new();

        for (visited, (number, stored)) in
            queue.mqtt.iter().flat_map(|session| session.filters.ended()).enumerate()
        {
            if visited - settled.len() == needed_max {
                break;
            }
            settled.extend((!queue.has_unsettled_in(stored.positions())).then_some(number));
        }

        for number in settled {
            self.forget_if_settled(id, number, ctx);
            ctx.count_steps(STEPS_PER_BINDING);
        }
    }

    fn forget_if_settled(&mut self, id: QueueId, number: u64, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let stored = queue.mqtt.as_ref().and_then(|session| session.filters.get(number));
        let is_settled = stored.is_some_and(|stored| {
            stored.filter.group().is_some() || !queue.has_unsettled_in(stored.positions())
        });

        if is_settled && let Some(session) = &mut queue.mqtt {
            session.filters_mut().remove(number);
            ctx.touch(RowKey::MqttFilter(id, number));
        }
    }

    fn next_position_of(&self, id: QueueId) -> u64 {
        self.queues.get(&id).map_or(0, |queue| queue.next_position)
    }
}

fn mqtt_topic() -> Result<TopicName, Invalid> {
    TopicName::parse(mqtt::TOPIC).map_err(|_| Invalid::TopicName)
}

fn has_same_binding(one: &TopicFilter, other: &TopicFilter) -> bool {
    let normalized = |byte| if byte == b'+' { b'*' } else { byte };

    one.as_str().bytes().map(normalized).eq(other.as_str().bytes().map(normalized))
}
