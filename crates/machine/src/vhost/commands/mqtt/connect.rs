//! Opens and ends MQTT sessions and their connections.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::MqttConnect;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op_error::{Entity, Invalid, Limit, OpError, refuse_if};
use crate::vhost::{Consumer, NewConsumer, ObjectId, Queue, Session, VhostState};
use quorate_topology::{Declaration, QueueType, Settings};
use quorate_types::{ConsumerId, QueueId, mqtt, simulation};
use std::time::Duration;

impl VhostState {
    /// Applies [`crate::MqttOp::Connect`]. A refused connection changes nothing, and so replaces no other.
    pub(crate) fn connect(
        &mut self,
        connect: &MqttConnect,
        new: NewConsumer<'_>,
        ctx: &mut Context,
    ) -> Reply {
        self.check_connect(connect, ctx)?;

        let name = connect.client_id.queue_name();
        let resumed = self.find_queue(name.as_str()).map(|queue| queue.id());
        let resumed = resumed.filter(|id| self.take_over_session(*id, connect, ctx));

        if resumed.is_none() {
            self.declare_internal_queue(&name, QueueType::MqttSession, Settings::new(), ctx)?;
        }
        if connect.limits_due_wills {
            self.mqtt.wills.limit_due(&connect.client_id, ctx);
        }

        self.last_binding += 1;
        let number = self.last_binding;
        self.mqtt.wills.add(number, connect, ctx);

        let queue = self.named_queue_mut(&name)?;
        let id = queue.id();

        // The client has returned within the delay of its will.
        if let Some(former) = queue.begin_connection(number, connect, ctx.now)
            && self.mqtt.wills.get(former).is_some_and(|stored| !stored.is_due(ctx.now))
        {
            self.mqtt.wills.remove(former, ctx);
        }

        self.set_session_expiry(id, connect.expiry_secs, ctx);
        self.attach(new, &name, ctx)?;
        self.resume_filters(id, ctx);

        // A session that was forgotten can be the route of waiting dead letters again.
        ctx.rerouted_topics.extend(
            self.topic_names.get(mqtt::TOPIC).filter(|_| resumed.is_some()).map(|topic| (topic, Some(id))),
        );

        Ok(Answer::Connected {
            is_resumed: resumed.is_some(),
            has_due_will: self.has_due_will(&connect.client_id, ctx.now),
            index: ctx.id.index,
        })
    }

    /// Applies [`crate::MqttOp::Configure`].
    pub(crate) fn configure_connection(
        &mut self,
        consumer: ConsumerId,
        discards_will: bool,
        expiry_secs: Option<u32>,
        ctx: &mut Context,
    ) -> Reply {
        let queue = self.connected_queue_mut(consumer)?;
        let id = queue.id();

        if discards_will && let Some(number) = queue.discard_will(ctx) {
            self.mqtt.wills.remove(number, ctx);
        }
        if let Some(expiry_secs) = expiry_secs {
            self.set_session_expiry(id, expiry_secs, ctx);
        }
        Ok(Answer::Done)
    }

    /// Applies [`crate::MqttOp::RequestFlush`].
    pub(crate) fn request_flush(&mut self, former: ConsumerId, ctx: &mut Context) {
        let Some(&Consumer { node, .. }) = self.consumers.get(&former) else { return };
        let Ok(queue) = self.connected_queue_mut(former) else { return };

        queue.request_flush(ctx);
        ctx.effects.push(Effect::RequestFlush { node, consumer: former });
    }

    /// Applies [`crate::MqttOp::ConfirmFlush`].
    pub(crate) fn confirm_flush(&mut self, consumer: ConsumerId, ctx: &mut Context) -> Reply {
        self.connected_queue_mut(consumer)?.confirm_flush(ctx);
        Ok(Answer::Done)
    }

    /// Ends the session of a queue that is being deleted. Its will becomes due, and it leaves its shared subscriptions.
    pub(crate) fn end_mqtt_session(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(session) = self.queues.get_mut(&id).and_then(|queue| queue.end_session(ctx)) else { return };

        if let Some(number) = session.will {
            self.mqtt.wills.make_due(number, ctx.now, ctx);
        }

        for (_, stored) in session.filters.iter() {
            self.leave_share(stored, ctx);
        }
    }

    /// Ends all connections, because a backup contains none. A restore publishes their wills without a delay.
    pub(crate) fn end_mqtt_connections(&mut self, ctx: &mut Context) {
        for queue in self.queues.values_mut() {
            if let Some(number) = queue.end_connection_for_backup(ctx.now) {
                self.mqtt.wills.end_with_backup(number, ctx);
            }
        }
    }

    /// The queue of a connection that has not ended.
    pub(super) fn connected_queue(&self, consumer: ConsumerId) -> Result<&Queue, OpError> {
        let queue = self.consumers.get(&consumer).and_then(|found| self.queues.get(&found.queue));

        queue.filter(|queue| queue.has_connection(consumer)).ok_or(OpError::ConsumerNotFound(consumer))
    }

    /// Like [`Self::connected_queue`], for a change.
    pub(super) fn connected_queue_mut(&mut self, consumer: ConsumerId) -> Result<&mut Queue, OpError> {
        let queue = self.consumers.get(&consumer).and_then(|found| self.queues.get_mut(&found.queue));

        queue.filter(|queue| queue.has_connection(consumer)).ok_or(OpError::ConsumerNotFound(consumer))
    }

    /// The session of a connection that has not ended.
    pub(super) fn session_of_connection(&self, consumer: ConsumerId) -> Result<&Session, OpError> {
        self.connected_queue(consumer)?.mqtt_session().ok_or(OpError::ConsumerNotFound(consumer))
    }

    fn check_connect(&self, connect: &MqttConnect, ctx: &Context) -> Result<(), OpError> {
        let MqttConnect { consumer, client_id, user, replaces, credit, .. } = connect;
        self.check_open(Entity::Queue(client_id.queue_name()))?;
        refuse_if!(self.consumers.contains_key(consumer), Invalid::ConsumerAttached(*consumer));

        let max = ctx.limits.credit_max;
        refuse_if!(*credit > max, Invalid::Credit { credit: *credit, max });

        let session = self.session_named(client_id);
        refuse_if!(
            session.is_some_and(|session| session.user != *replaces
                && !session.admits(user.as_ref().map(|user| user.name.as_str()))),
            OpError::SessionOfAnotherUser(client_id.clone())
        );

        let max = ctx.limits.queues_max;
        refuse_if!(session.is_none() && self.queue_names.len() >= max as usize, Limit::Queues { max });
        Ok(())
    }

    /// Ends the former connection of a session. Returns whether the session continues. Otherwise it is deleted.
    fn take_over_session(&mut self, id: QueueId, connect: &MqttConnect, ctx: &mut Context) -> bool {
        let Some(queue) = self.queues.get(&id).expected() else { return false };

        // A connection that has ended with its node may still hold leases, which must be sent again first.
        for former in Vec::from_iter(queue.connections()) {
            self.take_over(former, connect.consumer, &[], ctx);
        }

        let has_ended = connect.clean_start || self.queues.get(&id).is_none_or(Queue::is_abandoned);
        if has_ended {
            self.start_queue_deletion(id, ctx);
        } else {
            simulation::reached("MQTT session resumed");
        }
        !has_ended
    }

    fn set_session_expiry(&mut self, id: QueueId, expiry_secs: u32, ctx: &mut Context) {
        let session = Settings::new().queue_type(QueueType::MqttSession.name());
        let current = match expiry_secs {
            0 => session.auto_delete(true),
            u32::MAX => session,
            secs => session.expires(Duration::from_secs(secs.into())),
        };

        let old = self.declarations.get(ObjectId::Queue(id));
        if old.current != current {
            self.replace_queue_declaration(id, Declaration { current, ..old.clone() }, ctx);
        }
    }
}
