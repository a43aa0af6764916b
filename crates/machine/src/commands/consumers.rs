//! Attaches and detaches consumers, and changes their credit.
//!
//! A consumer that reconnects presents the same [`ConsumerIdentity`] and *takes over* from its former self: the former
//! consumer is detached, and the new one inherits its place in the order in which consumers attached.

use crate::config::SubscriptionKind;
use crate::op::ConsumerIdentity;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::shard::{Consumer, Context, Shard};
use quorate_types::{ConsumerId, NodeId, SubscriptionId, SubscriptionName, simulation};

impl Shard {
    /// Attaches consumer `id` to a subscription. `node` is the node that owns the session in `id`. A refused attach
    /// changes nothing; in particular, it takes over no consumer.
    pub(crate) fn attach(
        &mut self,
        (id, node): (ConsumerId, NodeId),
        name: &SubscriptionName,
        (credit, priority): (u32, i32),
        identity: Option<ConsumerIdentity>,
        ctx: &mut Context,
    ) -> Reply {
        let max = ctx.limits.credit_max;
        refuse_if!(!(1..=max).contains(&credit), Invalid::Credit { credit, max });
        let subscription = self.subscription_id(name)?;
        refuse_if!(self.consumers.contains_key(&id), Invalid::ConsumerAttached(id));
        let identity =
            identity.filter(|_| !simulation::bug_enabled("ignore the identity of a reattaching consumer"));
        let former = self.consumer_with_identity(subscription, identity)?;
        let Some(state) = self.subscriptions.get(&subscription) else { return Ok(Answer::Done) };
        let replaced = usize::from(former.is_some_and(|former| state.consumers.contains(&former)));
        if state.config.kind == SubscriptionKind::Exclusive
            && state.consumers.len() > replaced
            && let Some(&consumer) = state.consumers.first()
        {
            return Err(OpError::SubscriptionExclusive { subscription: name.clone(), consumer });
        }
        let (others, max) = (state.consumers.len() - replaced, ctx.limits.consumers_max);
        refuse_if!(others >= max as usize, Limit::Consumers { subscription: name.clone(), max });
        let former_order = former.and_then(|former| Some(self.consumers.get(&former)?.attach_order));
        if let Some(former) = former {
            self.take_over(former, id, ctx);
        }
        let Some(state) = self.subscriptions.get_mut(&subscription) else { return Ok(Answer::Done) };
        state.attach_count += 1;
        let attach_order = former_order.unwrap_or(state.attach_count);
        let consumer = Consumer {
            id,
            node,
            subscription,
            credit,
            priority,
            attach_order,
            identity,
            ..Consumer::default()
        };
        state.add_consumer(&consumer);
        if let Some(identity) = identity {
            state.identities.insert(identity.token, id);
        }
        ctx.touch(consumer.row_key());
        ctx.touch_subscription(subscription);
        self.consumers.insert(id, consumer);
        Ok(Answer::Done)
    }

    /// The consumer of the subscription that has the same identity, if any. Refuses an identity with an outdated epoch.
    fn consumer_with_identity(
        &self,
        subscription: SubscriptionId,
        identity: Option<ConsumerIdentity>,
    ) -> Result<Option<ConsumerId>, OpError> {
        let Some(ConsumerIdentity { token, epoch }) = identity else { return Ok(None) };
        let former = self.subscriptions.get(&subscription).and_then(|s| s.identities.get(&token)).copied();
        let current = former.and_then(|id| self.consumers.get(&id)?.identity).map_or(0, |known| known.epoch);
        refuse_if!(epoch < current, Invalid::StaleEpoch { epoch, current });
        Ok(former)
    }

    /// Detaches a consumer that is attaching again as `id`.
    ///
    /// All of its leases are requeued in this log entry, before the new consumer is granted any; otherwise it would
    /// receive later messages first. As with a detach, its credit bounds the work. It is unknown which messages were
    /// written to the old connection, so all of them count as an attempt.
    fn take_over(&mut self, former: ConsumerId, id: ConsumerId, ctx: &mut Context) {
        let Some(consumer) = self.consumers.get(&former) else { return };
        let subscription = self.subscriptions.get(&consumer.subscription);
        if subscription.is_some_and(|s| s.consumers.contains(&former)) {
            simulation::reached("attached consumer taken over");
            let refusal = OpError::ConsumerReplaced(id);
            ctx.effects.push(Effect::CloseConsumer { node: consumer.node, consumer: former, refusal });
        }
        self.detach(former, u64::MAX, ctx);
        self.forget_session_if_empty(former.session);
    }

    /// Detaches a consumer and requeues its leased messages at their old positions.
    ///
    /// Succeeds without effect if the consumer is not attached. All of its leases are requeued in this log entry; its
    /// credit bounds their number. `written` is the number of messages that its node has written to the connection.
    /// Messages granted after those do not count as an attempt.
    pub(crate) fn detach_consumer(&mut self, id: ConsumerId, written: u64, ctx: &mut Context) -> Reply {
        self.detach(id, written, ctx);
        Ok(Answer::Done)
    }

    /// Replaces a consumer's credit: the most unsettled messages that it may hold.
    ///
    /// Lowering the credit below the number of messages that the consumer holds revokes no leases. The consumer
    /// receives no more messages until it has settled enough.
    pub(crate) fn set_credit(&mut self, id: ConsumerId, credit: u32, ctx: &mut Context) -> Reply {
        let max = ctx.limits.credit_max;
        refuse_if!(credit > max, Invalid::Credit { credit, max });
        let consumer = self.consumers.get_mut(&id).ok_or(OpError::ConsumerNotFound(id))?;
        consumer.credit = credit;
        ctx.touch(consumer.row_key());
        if let Some(subscription) = self.subscriptions.get_mut(&consumer.subscription) {
            if consumer.available_credit() > 0 {
                subscription.with_credit.insert(consumer);
            } else {
                subscription.with_credit.remove(consumer);
            }
            ctx.touch_subscription(subscription.id);
        }
        Ok(Answer::Done)
    }
}
