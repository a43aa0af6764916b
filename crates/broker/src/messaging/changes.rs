//! Changes the topics, queues and bindings of a virtual host for a client.

use super::VhostClient;
use super::change_checks::Author;
use crate::limits::pressure::BudgetReservation;
use crate::net::audit_object;
use futures::future::BoxFuture;
use quorate_auth::{Dialect, hide_in_refusal};
use quorate_machine::{Answer, DeviceUsage, Entity, Envelope, Op, Origin, VhostOp, VhostState};
use quorate_types::Refusal;

impl VhostClient {
    /// Applies an operation that neither publishes nor settles, within the limits of the virtual host, and writes it to the audit
    /// log. It is durable when this returns.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`. The outcome is unknown unless the refusal is [final](Refusal::is_final).
    pub fn change(&self, op: VhostOp) -> BoxFuture<'_, Result<Answer, Refusal>> {
        self.audited(op, |envelope| self.check_and_apply(envelope, Dialect::RabbitMq))
    }

    /// Like [`Self::change`], without any check. Use it only for an operation that the broker has chosen, such as the deletion of a
    /// closed connection's queue.
    pub fn change_as_broker(&self, op: VhostOp) -> BoxFuture<'_, Result<Answer, Refusal>> {
        self.audited(op, |envelope| Box::pin(self.apply(envelope)))
    }

    /// The one path of the changes that clients ask for. The caller writes the audit log.
    pub(crate) fn check_and_apply(
        &self,
        envelope: Envelope,
        dialect: Dialect,
    ) -> BoxFuture<'_, Result<Answer, Refusal>> {
        Box::pin(async move {
            let caller = &self.client.caller;
            let author = Author { caller, vhost: self.name.as_str(), dialect, owner: self.owner() };
            let reply = async {
                if let Op::Vhost(op) = &envelope.op {
                    self.evaluate(dialect, |rules| rules.operation(op))?;
                    self.look_up(|state| author.check(state, op)).await?;

                    // A numbered operation must reach the log, or its session would have a gap.
                    if envelope.origin == Origin::Unnumbered && self.is_repeated_bind(op).await? {
                        return Ok(Answer::Done);
                    }
                }
                self.apply(envelope).await
            };

            reply.await.map_err(|mut refusal| {
                hide_in_refusal(&mut refusal, caller, self.name.as_str());
                refusal
            })
        })
    }

    /// Checks the local replica, which may lag. So a failed check is repeated once the replica has caught up.
    async fn look_up(&self, check: impl Fn(&VhostState) -> Result<(), Refusal>) -> Result<(), Refusal> {
        if self.read(&check)?.is_ok() {
            return Ok(());
        }

        self.catch_up().await?;
        self.read(check)?
    }

    /// Many applications bind before each use, which then needs no log entry. The replica may not have applied an unbind yet, so it must
    /// catch up.
    async fn is_repeated_bind(&self, op: &VhostOp) -> Result<bool, Refusal> {
        let is_repeated = |state: &VhostState| state.is_repeated_bind(op);
        if !matches!(op, VhostOp::Bind { .. } | VhostOp::BindTopic { .. }) || !self.read(is_repeated)? {
            return Ok(false);
        }

        self.catch_up().await?;
        self.read(is_repeated)
    }

    fn audited<'a>(
        &'a self,
        op: VhostOp,
        change: impl FnOnce(Envelope) -> BoxFuture<'a, Result<Answer, Refusal>>,
    ) -> BoxFuture<'a, Result<Answer, Refusal>> {
        debug_assert!(!matches!(
            op,
            VhostOp::Publish(_) | VhostOp::Commit(_) | VhostOp::Settle { .. } | VhostOp::SettleAndPublish(_)
        ));
        let audited = audited_act(&op).map(|(act, name)| (act, audit_object(self.name.as_str(), name)));
        let change = change(Envelope { origin: Origin::Unnumbered, op: op.into() });

        Box::pin(async move {
            let reply = change.await;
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

        self.parts.pressure.admit(&self.local_group.group, op)?;
        Ok(reservation)
    }

    pub(super) fn reserve_for_devices(
        &self,
        demand: impl FnOnce(&VhostState) -> DeviceUsage,
    ) -> Result<BudgetReservation, Refusal> {
        self.parts.pressure.admit_for_devices(self.group, self.client.caller.user(), self.read(demand)?)
    }

    async fn apply(&self, mut envelope: Envelope) -> Result<Answer, Refusal> {
        if let Op::Vhost(VhostOp::Declare(declare)) = &mut envelope.op {
            self.client.caller.mark_if_untrusted(self.name.as_str(), declare);
        }

        let prepared =
            self.gateway.prepare(&self.local_group, envelope, self.numbering(), self.gateway.deadline());
        let answer = self.submit(prepared.await?).await?;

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
