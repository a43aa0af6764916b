//! Lets a test describe an object by the behaviour that it needs, and finds the settings for that.

use quorate_machine::{ConfigureMode, Declare, Entity, VhostOp};
use quorate_topology::{
    Declaration, Family, Form, ObjectType, QueueConfig, QueueKind, RetryType, Routing, SettingValue,
    Settings, TopicConfig, WhenFull,
};

/// The settings of a queue that differ from the defaults of its type.
pub fn queue_settings(config: &QueueConfig) -> Settings {
    let overflow = match config.backlog.when_full {
        WhenFull::RejectPublish => "reject-publish",
        WhenFull::DeadLetterNewest => "reject-publish-dlx",
        WhenFull::DropOldest => "drop-head",
    };
    let strategy = if config.dead_letter_at_least_once { "at-least-once" } else { "at-most-once" };

    let all = Settings::new()
        .auto_delete(config.lifetime.delete_when_unused)
        .with("expires", config.lifetime.expires_after)
        .with("message-ttl", config.ttl)
        .with("max-length", config.backlog.messages_max)
        .with("max-length-bytes", config.backlog.bytes_max)
        .overflow(overflow)
        .with("max-priority", Some(u64::from(config.priority_max)).filter(|max| *max > 0))
        .single_active_consumer(config.kind == QueueKind::Failover)
        .key_ordered(config.kind == QueueKind::KeyOrdered)
        .consumer_timeout(config.consumer_timeout.unwrap_or_default())
        .with("delivery-limit", config.max_attempts.map(|max| i64::from(max) - 1))
        .backoff(config.backoff)
        .with("delayed-retry-type", config.retry_type.map(RetryType::name))
        .with("dead-letter-exchange", config.dead_letter_topic.as_ref().map(|topic| topic.as_str()))
        .with("dead-letter-routing-key", config.dead_letter_routing_key.as_ref().map(|key| key.as_str()))
        .dead_letter_strategy(strategy)
        .keep_rejected(config.keep_rejected)
        .dead_letter_messages_max(config.dead_letters.messages_max)
        .dead_letter_bytes_max(config.dead_letters.bytes_max)
        .dead_letter_age(config.dead_letters.age)
        .with("deduplication-window", config.message_id_window)
        .with("cache-size", config.message_ids_max.map(u64::from));

    without_defaults(&all, Declaration::NONE.or_type(config.queue_type.name()).object_type(Family::Queue))
}

/// The settings of a topic that differ from the defaults, except its type.
pub fn topic_settings(config: &TopicConfig) -> Settings {
    let all = Settings::new()
        .auto_delete(config.delete_when_unused)
        .with("retention-age", config.retention_age)
        .with("retention-bytes", config.retention_bytes)
        .compact(config.compacted)
        .with("alternate-exchange", config.alternate_topic.as_ref().map(|topic| topic.as_str()))
        .internal(config.is_internal)
        .with("deduplication-window", config.message_id_window)
        .with("cache-size", config.message_ids_max.map(u64::from));

    without_defaults(&all, ObjectType::Topic)
}

pub fn declare_queue(name: &str, config: &QueueConfig, more: &Settings) -> Declare {
    let declaration =
        Declaration::new(&queue_settings(config).changed_by(more)).or_type(config.queue_type.name());
    Declare { owner: config.lifetime.owner, ..Declare::queue(super::queue_name(name), declaration) }
}

pub fn declare_topic(name: &str, config: &TopicConfig, more: &Settings) -> Declare {
    let settings = topic_settings(config).changed_by(more);
    let routing = if config.routing == Routing::Hash { "x-consistent-hash" } else { "topic" };

    let declaration = match config.routing {
        Routing::Name => Declaration::new(&settings).or_type(TopicConfig::BY_NAME_TYPE),
        _ if config.has_delays => {
            Declaration::new(&settings.topic_type("x-delayed-message").delayed_type(routing))
        }
        _ => Declaration::new(&settings.topic_type(routing)),
    };
    Declare::topic(super::topic(name), declaration)
}

/// The changes that give an object exactly these values for its changeable settings.
pub fn replacing_all(settings: &Settings, object: ObjectType) -> Settings {
    let changeable = object.settings().filter(|setting| !setting.is_fixed && setting.form != Form::Policy);
    changeable.map(|setting| (setting.key, settings.get(setting).cloned().into())).collect()
}

pub fn configure(object: Entity, changes: Settings, mode: ConfigureMode) -> VhostOp {
    VhostOp::Configure { object, changes, policies: None, mode }
}

/// Changes some settings, even if that deletes messages.
pub fn configure_queue(name: &str, changes: Settings) -> VhostOp {
    configure(Entity::Queue(super::queue_name(name)), changes, ConfigureMode::AllowDeletion)
}

fn without_defaults(all: &Settings, object: ObjectType) -> Settings {
    let given = object.settings().filter_map(|setting| Some((setting, all.get(setting)?.clone())));
    let differing = given
        .filter(|(setting, value)| ![SettingValue::Unset, setting.default_value(object)].contains(value));
    differing.map(|(setting, value)| (setting.key, value)).collect()
}
