//! Binds a topic to another topic, so that new matching messages are forwarded.

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Limit};
use crate::rows::RowKey;
use crate::shard::{Context, Shard, Topic};
use quorate_types::{Filter, TopicId, TopicName};
use std::collections::BTreeSet;

impl Shard {
    pub(crate) fn bind_topic(
        &mut self,
        from: &TopicName,
        to: &TopicName,
        filters: &[Filter],
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.topic_id(from.as_str())?;
        let target = self.target_topic(to, Entity::Topic(from.clone()))?;
        if let Some(from) = self.topics.get(&id) {
            self.check_target_on_same_shards((&from.name, &from.config), target)?;
        }
        let bound = self.topics.get(&id).and_then(|topic| topic.topic_bindings.get(&target));
        let is_new = |filter: &&Filter| bound.is_none_or(|bound| !bound.contains_key(*filter));
        let new_filters: BTreeSet<&Filter> = filters.iter().filter(is_new).collect();
        if new_filters.is_empty() {
            return Ok(Answer::Done);
        }
        self.check_forwarding(Some(id), target, ctx.limits)?;
        let max = ctx.limits.bindings_max;
        let exceeds_limit = |count: usize| count + new_filters.len() > max as usize;
        let binding_count = |topic: &Topic| topic.topic_bindings.values().map(|filters| filters.len()).sum();
        if self.topics.get(&id).is_some_and(|topic| exceeds_limit(binding_count(topic))) {
            return Err(Limit::BindingsFromTopic { topic: from.clone(), max }.into());
        }
        if exceeds_limit(
            self.topics.values().filter_map(|topic| topic.topic_bindings.get(&target)).map(|f| f.len()).sum(),
        ) {
            return Err(Limit::BindingsToTopic { topic: to.clone(), max }.into());
        }
        self.add_topic_bindings((id, target), new_filters, ctx);
        Ok(Answer::Done)
    }

    fn add_topic_bindings(
        &mut self,
        (from, to): (TopicId, TopicId),
        new_filters: BTreeSet<&Filter>,
        ctx: &mut Context<'_>,
    ) {
        let Some(topic) = self.topics.get_mut(&from) else { return };
        for filter in new_filters {
            self.last_binding += 1;
            topic.bind_topic(to, filter.clone(), self.last_binding);
            ctx.touch(RowKey::TopicBinding(from, to, self.last_binding));
        }
    }
}
