//! Removes a binding between two topics. Messages that were already forwarded stay in the target.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::{Context, Shard};
use quorate_types::{Filter, TopicName};

impl Shard {
    pub(crate) fn unbind_topic(
        &mut self,
        from: &TopicName,
        to: &TopicName,
        filter: &Filter,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let (id, target) = (self.topic_id(from.as_str())?, self.topic_id(to.as_str())?);
        let number = self.topics.get_mut(&id).and_then(|topic| topic.unbind_topic(target, filter));
        let number = number.ok_or_else(|| OpError::TopicBindingNotFound {
            from: from.clone(),
            to: to.clone(),
            filter: Box::new(filter.clone()),
        })?;
        ctx.touch(RowKey::TopicBinding(id, target, number));
        Ok(Answer::Done)
    }
}
