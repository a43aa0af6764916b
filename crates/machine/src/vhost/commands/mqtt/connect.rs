//! Opens the connection of an MQTT session, and changes what happens after it.

use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op::{MqttConnect, MqttWill};
use crate::op_error::{Entity, Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::ObjectId;
use crate::vhost::commands::NewConsumer;
use crate::vhost::{Consumer, StoredWill, VhostState};
use quorate_topology::{Declaration, QueueType, Settings};
use quorate_types::{ConsumerId, QueueId, simulation};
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
        let resumed = self.find_queue(name.as_str()).map(|queue| queue.id);
        let resumed = resumed.filter(|id| self.take_over_session(*id, connect, ctx));

        if resumed.is_none() {
            self.declare_internal_queue(&name, QueueType::MqttSession, Settings::new(), ctx)?;
        }
        if connect.limits_due_wills {
            self.mqtt.wills.limit_due(&connect.client_id, ctx);
        }

        self.last_binding += 1;
        let number = self.last_binding;
        let will = connect.will.as_ref().map(|will| self.add_will(number, connect, will, ctx));

        let queue = self.named_queue_mut(&name)?;
        let id = queue.id;

        let session = queue.mqtt.get_or_insert_default();

        session.user = connect.user.clone().or(session.user.take());
        session.since = ctx.now;
        session.connection = number;
        session.withheld_below = 0;
        // While authentication is on, only the leader ends the screening.
        session.unscreened = session
            .unscreened
            .filter(|_| connect.user.is_some())
            .or(connect.is_restricted.then(Default::default));
        session.will_bytes = session.will_bytes.max(connect.will.as_ref().map_or(0, MqttWill::memory_bytes));
        session.is_flush_requested = false;

        // The client has returned within the delay of its will.
        if let Some(former) = std::mem::replace(&mut session.will, will)
            && self.mqtt.wills.get(former).is_some_and(|stored| !stored.is_due(ctx.now))
        {
            self.mqtt.wills.remove(former, ctx);
        }

        self.set_session_expiry(id, connect.expiry_secs, ctx);
        self.attach(new, &name, ctx)?;
        self.resume_filters(id, ctx);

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
        let id = self.queue_of_connection(consumer)?;

        if let Some(number) = self.session_of_connection(consumer)?.will.take_if(|_| discards_will) {
            self.mqtt.wills.remove(number, ctx);
            ctx.touch(RowKey::Queue(id));
        }
        if let Some(expiry_secs) = expiry_secs {
            self.set_session_expiry(id, expiry_secs, ctx);
        }
        Ok(Answer::Done)
    }

    /// Applies [`crate::MqttOp::RequestFlush`].
    pub(crate) fn request_flush(&mut self, former: ConsumerId, ctx: &mut Context) {
        let Some(&Consumer { node, queue, .. }) = self.consumers.get(&former) else { return };
        let Ok(session) = self.session_of_connection(former) else { return };

        session.is_flush_requested = true;
        ctx.touch(RowKey::Queue(queue));
        ctx.effects.push(Effect::RequestFlush { node, consumer: former });
    }

    /// Applies [`crate::MqttOp::ConfirmFlush`].
    pub(crate) fn confirm_flush(&mut self, consumer: ConsumerId, ctx: &mut Context) -> Reply {
        let id = self.queue_of_connection(consumer)?;

        self.session_of_connection(consumer)?.is_flush_requested = false;
        ctx.touch(RowKey::Queue(id));
        Ok(Answer::Done)
    }

    fn check_connect(&self, connect: &MqttConnect, ctx: &Context) -> Result<(), OpError> {
        let MqttConnect { consumer, client_id, user, replaces, credit, .. } = connect;
        self.check_open(Entity::Queue(client_id.queue_name()))?;
        refuse_if!(self.consumers.contains_key(consumer), Invalid::ConsumerAttached(*consumer));

        let max = ctx.limits.credit_max;
        refuse_if!(!(1..=max).contains(credit), Invalid::Credit { credit: *credit, max });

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
        for former in Vec::from_iter(queue.consumers.union(&queue.closed_consumers).copied()) {
            self.take_over(former, connect.consumer, &[], ctx);
        }

        let has_ended =
            connect.clean_start || self.queues.get(&id).is_none_or(|queue| queue.abandonment.is_some());
        if has_ended {
            self.start_queue_deletion(id, ctx);
        } else {
            simulation::reached("MQTT session resumed");
        }
        !has_ended
    }

    fn add_will(&mut self, number: u64, connect: &MqttConnect, will: &MqttWill, ctx: &mut Context) -> u64 {
        let stored = StoredWill {
            client_id: connect.client_id.clone(),
            user: connect.user.clone(),
            will: will.clone(),
            due_at: None,
            is_lost_with_node: false,
            is_restored: false,
        };
        self.mqtt.wills.insert(number, stored);
        ctx.touch(RowKey::Will(number));
        number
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
