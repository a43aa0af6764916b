//! Changes the topics, queues and bindings of a virtual host for a client.

use super::VhostClient;
use crate::auth::hide_in_refusal;
use crate::data::forwarder::Operation;
use crate::limits::pressure::BudgetReservation;
use crate::net::audit_object;
use futures::future::BoxFuture;
use quorate_machine::{Answer, DeviceUsage, Entity, Op, VhostOp, VhostState};
use quorate_types::{Refusal, Rope};

impl VhostClient {
    /// Applies an operation that neither publishes nor settles, within the limits of the virtual host, and writes it to the audit
    /// log. It is durable when this returns.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`. The outcome is unknown unless the refusal is [final](Refusal::is_final).
    pub fn change(&self, op: VhostOp) -> BoxFuture<'_, Result<Answer, Refusal>> {
        let act = audited_act(&op).map_or("change", |(act, _)| act);

        match self.authorize(act, |rules| rules.operation(&op)) {
            Ok(()) => self.change_as_broker(op),
            Err(denial) => Box::pin(std::future::ready(Err(denial.into()))),
        }
    }

    /// Like [`Self::change`], without a check of permissions. Use it only for an operation that the broker has chosen, such as the
    /// creation of a standard exchange or the deletion of a closed connection's queue.
    pub fn change_as_broker(&self, op: VhostOp) -> BoxFuture<'_, Result<Answer, Refusal>> {
        debug_assert!(!matches!(
            op,
            VhostOp::Publish(_) | VhostOp::Commit(_) | VhostOp::Settle { .. } | VhostOp::SettleAndPublish(_)
        ));
        let audited = audited_act(&op).map(|(act, name)| (act, audit_object(self.name.as_str(), name)));

        Box::pin(async move {
            let mut reply = self.apply(op).await;

            if let Err(refusal) = &mut reply {
                hide_in_refusal(refusal, &self.client.caller, self.name.as_str());
            }
            if let Some((act, on)) = audited {
                self.client.audit(act, &on, reply.as_ref().err());
            }
            reply
        })
    }

    /// Checks that the virtual host, and the budget of an MQTT client's user, have room for an operation.
    pub(super) fn admit_objects(&self, op: &Op) -> Result<BudgetReservation, Refusal> {
        let reservation = match op {
            Op::Vhost(VhostOp::Mqtt(op)) => self.reserve_for_devices(|state| state.device_demand(op))?,
            _ => BudgetReservation::default(),
        };

        self.gateway.pressure().admit(&self.local_group.group, op)?;
        Ok(reservation)
    }

    pub(super) fn reserve_for_devices(
        &self,
        demand: impl FnOnce(&VhostState) -> DeviceUsage,
    ) -> Result<BudgetReservation, Refusal> {
        self.gateway.pressure().admit_for_devices(self.group, self.client.caller.user(), self.read(demand)?)
    }

    async fn apply(&self, mut op: VhostOp) -> Result<Answer, Refusal> {
        if let VhostOp::Declare(declare) = &mut op {
            self.client.caller.mark_if_untrusted(self.name.as_str(), declare);
            self.settings().complete(declare);
        }

        let op = Op::from(op);
        self.gateway.pressure().admit(&self.local_group.group, &op)?;

        self.gateway.wait_for_moves(self.group, &op, self.gateway.deadline()).await;
        let answer = self.submit(Operation::new(self.numbering(), op, Rope::new())).await?;

        self.wait_for_answer(answer, self.gateway.deadline()).await.reply
    }
}

/// The name of the [`crate::Admin`] method that makes the same change, and its object. Exclusive queues are left out, because
/// some applications create one for each request.
fn audited_act(op: &VhostOp) -> Option<(&'static str, &str)> {
    Some(match op {
        VhostOp::Declare(declare) if declare.owner.is_some() => return None,
        VhostOp::Declare(declare) => match &declare.object {
            Entity::Topic(topic) => ("create_topic", topic.as_str()),
            Entity::Queue(queue) => ("create_queue", queue.as_str()),
        },
        VhostOp::DeleteTopic { topic, .. } => ("delete_topic", topic.as_str()),
        VhostOp::BindTopic { from, .. } => ("bind_topic", from.as_str()),
        VhostOp::UnbindTopic { from, .. } => ("unbind_topic", from.as_str()),
        VhostOp::DeleteQueue { conditions, .. } if conditions.owner.is_some() => return None,
        VhostOp::DeleteQueue { queue, .. } => ("delete_queue", queue.as_str()),
        VhostOp::Purge { queue, .. } => ("purge_queue", queue.as_str()),
        VhostOp::Bind { queue, .. } => ("bind", queue.as_str()),
        VhostOp::Unbind { queue, .. } => ("unbind", queue.as_str()),
        _ => return None,
    })
}
