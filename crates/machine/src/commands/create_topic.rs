//! Creates a topic.

use crate::config::TopicConfig;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Invalid, Limit, OpError};
use crate::shard::{Context, Shard, Topic};
use quorate_types::{Limits, TopicId, TopicName};

impl Shard {
    pub(crate) fn create_topic(
        &mut self,
        name: &TopicName,
        config: &TopicConfig,
        ctx: &mut Context<'_>,
    ) -> Reply {
        validate(name, config)?;
        match self.topic_names.get(name.as_str()).and_then(|id| self.topics.get(&id)) {
            Some(topic) if topic.config == *config => Ok(Answer::Done),
            Some(_) => Err(OpError::TopicExists(name.clone())),
            None => self.add_topic(name, config, ctx).map(|_| Answer::Done),
        }
    }

    /// Returns the id of the topic. If it does not exist and `create` is given, creates it with those settings.
    pub(super) fn get_or_create_topic(
        &mut self,
        name: &str,
        create: Option<&TopicConfig>,
        ctx: &mut Context<'_>,
    ) -> Result<TopicId, OpError> {
        match (self.topic_id(name), create) {
            (Err(_), Some(config)) => {
                let name = TopicName::parse(name).map_err(|_| Invalid::TopicName)?;
                self.add_topic(&name, config, ctx)
            }
            (result, _) => result,
        }
    }

    fn add_topic(
        &mut self,
        name: &TopicName,
        config: &TopicConfig,
        ctx: &mut Context<'_>,
    ) -> Result<TopicId, OpError> {
        self.check_can_add_topic(name, 0, ctx.limits)?;
        self.check_home(name, config)?;
        self.check_alternate(name, config, ctx.limits)?;
        Ok(self.insert_topic(name, config, ctx))
    }

    /// Checks that the shard is open and has room for this topic, in addition to `pending` other new topics.
    pub(super) fn check_can_add_topic(
        &self,
        name: &TopicName,
        pending: usize,
        limits: &Limits,
    ) -> Result<(), OpError> {
        self.check_open(Entity::Topic(name.clone()))?;
        if self.topic_names.len() + pending >= limits.topics_max as usize {
            return Err(Limit::Topics { max: limits.topics_max }.into());
        }
        Ok(())
    }

    /// Creates a topic without checks. The name must be unused, and [`Self::check_can_add_topic`] must have passed.
    pub(super) fn insert_topic(
        &mut self,
        name: &TopicName,
        config: &TopicConfig,
        ctx: &mut Context<'_>,
    ) -> TopicId {
        self.last_topic_id += 1;
        let id = TopicId::new(self.last_topic_id);
        self.topics.insert(id, Topic::new(id, name.clone(), config.clone()));
        self.topic_names.insert(name.clone(), id);
        ctx.touch_topic(id);
        id
    }
}

/// Refuses settings that are out of range.
pub(super) fn validate(name: &TopicName, config: &TopicConfig) -> Result<(), OpError> {
    if config.ttl.is_some_and(|ttl| ttl.as_millis() == 0) {
        return Err(Invalid::ZeroTtl(name.clone()).into());
    }
    if config.message_id_window.is_some_and(|window| window.as_millis() == 0) {
        return Err(Invalid::ZeroMessageIdWindow(name.clone()).into());
    }
    Ok(())
}
