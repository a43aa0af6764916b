//! Creates a subscription, without bindings.

use crate::config::{SubscriptionConfig, SubscriptionKind, TopicConfig};
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Invalid, InvalidSetting, Limit, OpError};
use crate::shard::{Context, Shard, Subscription};
use quorate_types::{SubscriptionId, SubscriptionName, TopicName};
use std::time::Duration;

/// The retention of an automatically created dead-letter topic. It may have no subscription yet, and would lose its
/// dead letters without retention. A week gives an operator time to investigate.
const DEAD_LETTER_TOPIC_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

impl Shard {
    pub(crate) fn create_subscription(
        &mut self,
        name: &SubscriptionName,
        config: &SubscriptionConfig,
        create_topic: bool,
        ctx: &mut Context<'_>,
    ) -> Reply {
        validate(name, config)?;
        match self.subscription_names.get(name).and_then(|id| self.subscriptions.get(id)) {
            Some(subscription) if subscription.config == *config => return Ok(Answer::Done),
            Some(_) => {
                return Err(OpError::SubscriptionExists(name.clone()));
            }
            None => {}
        }
        self.check_open(Entity::Subscription(name.clone()))?;
        if self.subscription_names.len() >= ctx.limits.subscriptions_max as usize {
            return Err(Limit::Subscriptions { max: ctx.limits.subscriptions_max }.into());
        }
        if let Some(topic) = &config.dead_letter_topic {
            self.ensure_dead_letter_topic(name, topic, create_topic, ctx)?;
        }
        self.last_subscription_id += 1;
        let id = SubscriptionId::new(self.last_subscription_id);
        let subscription = Subscription::new(id, name.clone(), config.clone());
        self.subscriptions.insert(id, Subscription { next_position: self.first_position, ..subscription });
        self.subscription_names.insert(name.clone(), id);
        self.backlog_limits.add(config);
        ctx.touch_subscription(id);
        Ok(Answer::Done)
    }

    /// Checks that the dead-letter topic is usable, after creating it if `create` is set. Like the subscription, the
    /// topic must exist on every shard.
    pub(super) fn ensure_dead_letter_topic(
        &mut self,
        name: &SubscriptionName,
        topic: &TopicName,
        create: bool,
        ctx: &mut Context<'_>,
    ) -> Result<(), OpError> {
        let topic_config = TopicConfig {
            retention_age: Some(DEAD_LETTER_TOPIC_RETENTION),
            spread_by_key: self.place.shards.is_sharded(),
            ..TopicConfig::default()
        };
        let is_new = create && self.topic_names.get(topic.as_str()).is_none();
        let id = match is_new {
            true => self.get_or_create_topic(topic.as_str(), Some(&topic_config), ctx)?,
            false => self.target_topic(topic, Entity::Subscription(name.clone()))?,
        };
        self.check_dead_letter_target(id, name)
    }
}

/// Checks the settings of a new or reconfigured subscription.
pub(super) fn validate(name: &SubscriptionName, config: &SubscriptionConfig) -> Result<(), Invalid> {
    check_settings(config).map_err(|problem| Invalid::Setting { subscription: name.clone(), problem })
}

fn check_settings(config: &SubscriptionConfig) -> Result<(), InvalidSetting> {
    if config.lease_timeout.as_millis() == 0 {
        return Err(InvalidSetting::ZeroLeaseTimeout);
    }
    if config.max_attempts == Some(0) {
        return Err(InvalidSetting::ZeroAttempts);
    }
    if config.priorities && config.kind == SubscriptionKind::KeyShared {
        return Err(InvalidSetting::PrioritiesWithKeyOrder);
    }
    config.dead_letters.check()?;
    let retains_dead_letters = config.dead_letter_topic.is_some() || config.dead_letters.messages_max > 0;
    if config.dead_letter_expired && !retains_dead_letters {
        return Err(InvalidSetting::ExpiredWithoutDeadLetters);
    }
    config.backlog.check(retains_dead_letters)?;
    config.backoff.check()
}
