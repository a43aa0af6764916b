//! Removes a binding. Messages that were already routed stay in the subscription. If the binding started in the past,
//! stored messages that its backfill has not reached yet are not routed.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::{Context, Shard};
use quorate_types::{Selector, SubscriptionName, TopicName};

impl Shard {
    pub(crate) fn unbind(
        &mut self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        selector: &Selector,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(subscription)?;
        let topic_id = self.topic_id(topic.as_str())?;
        let binding = self.topics.get_mut(&topic_id).and_then(|topic| topic.unbind(id, selector));
        let binding = binding.ok_or_else(|| OpError::BindingNotFound {
            subscription: subscription.clone(),
            topic: topic.clone(),
            selector: Box::new(selector.clone()),
        })?;
        ctx.touch(RowKey::Binding(topic_id, id, binding.number));
        let (Some(topic), Some(state)) = (self.topics.get_mut(&topic_id), self.subscriptions.get_mut(&id))
        else {
            return Ok(Answer::Done);
        };
        state.binding_count = state.binding_count.saturating_sub(1);
        if !topic.bindings.contains_key(&id) {
            state.topics.remove(&topic_id);
            self.end_backfill((topic_id, id), ctx);
        } else {
            self.update_backfill((topic_id, id), ctx);
        }
        Ok(Answer::Done)
    }
}
