//! The settings of a queue that can be changed after its creation.

use super::table::{Setting, SettingTable, ValueForm, or_none, parse_value};
use crate::options::millis;
use crate::syntax::{
    format_backoff, format_duration_ms, format_size, format_when_full, parse_backoff, parse_duration,
    parse_size,
};
use quorate_wire::v1;
use std::num::NonZero;
use std::time::Duration;

/// New values for some settings of a queue. [`v1::QueueConfig`] describes each setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueSettings {
    pub(super) config: v1::QueueConfig,
    /// Names of the fields of `config` that were set.
    pub(super) paths: Vec<String>,
}

impl QueueSettings {
    /// Sets the time after which an unsettled message is delivered again. With `None` or less than 1 ms, a lease lasts
    /// until it is settled or its consumer leaves.
    pub fn lease_timeout(&mut self, timeout: Option<Duration>) -> &mut Self {
        self.config.lease_timeout_ms = Some(timeout.map_or(0, millis));
        self.mark_changed("lease_timeout_ms")
    }

    /// Sets the number of failed attempts after which a message becomes a dead letter. `None`: no limit.
    pub fn max_attempts(&mut self, attempts: Option<u32>) -> &mut Self {
        self.config.max_attempts = attempts;
        self.mark_changed("max_attempts")
    }

    /// Sets whether a message gets one more attempt, alone, if its consumer crashed while it held several messages.
    pub fn isolate_last_attempt(&mut self, enabled: bool) -> &mut Self {
        self.config.isolate_last_attempt = Some(enabled);
        self.mark_changed("isolate_last_attempt")
    }

    /// Sets the delay after a failed attempt. A fixed delay of 0 switches it off.
    pub fn backoff(&mut self, backoff: v1::Backoff) -> &mut Self {
        self.config.backoff = Some(backoff);
        self.mark_changed("backoff")
    }

    /// Sets the topic that receives dead letters. `None`: they stay in the queue.
    pub fn dead_letter_topic(&mut self, topic: Option<&str>) -> &mut Self {
        self.config.dead_letter_topic = topic.unwrap_or_default().to_owned();
        self.mark_changed("dead_letter_topic")
    }

    /// Sets the routing key that dead letters get in the dead-letter topic. `None`: they keep their routing key.
    pub fn dead_letter_routing_key(&mut self, routing_key: Option<&str>) -> &mut Self {
        self.config.dead_letter_routing_key = routing_key.map(str::to_owned);
        self.mark_changed("dead_letter_routing_key")
    }

    /// Sets the time to live of the messages that are routed from now on. `None`: no limit.
    pub fn ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        self.config.ttl_ms = ttl.map(millis);
        self.mark_changed("ttl_ms")
    }

    /// Sets whether a dead letter without a destination is tried again until it arrives.
    pub fn dead_letter_at_least_once(&mut self, enabled: bool) -> &mut Self {
        self.config.dead_letter_at_least_once = enabled;
        self.mark_changed("dead_letter_at_least_once")
    }

    /// Sets whether the queue refuses publishes at its limit of dead letters, instead of dropping the oldest.
    pub fn keep_dead_letters(&mut self, enabled: bool) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().keeps_all = enabled;
        self.mark_changed("dead_letters.keeps_all")
    }

    /// Sets [`v1::QueueConfig::retry_type`].
    pub fn retry_type(&mut self, name: Option<String>) -> &mut Self {
        self.config.retry_type = name;
        self.mark_changed("retry_type")
    }

    /// Sets whether rejected messages are dropped instead of becoming dead letters.
    pub fn drop_rejected(&mut self, enabled: bool) -> &mut Self {
        self.config.drop_rejected = enabled;
        self.mark_changed("drop_rejected")
    }

    /// Sets the most message ids to remember. The oldest is forgotten to make room.
    pub fn message_ids_max(&mut self, max: Option<u32>) -> &mut Self {
        self.config.message_ids_max = max;
        self.mark_changed("message_ids_max")
    }

    /// Sets how long duplicates are skipped by their message id. `None` switches that off.
    pub fn message_id_window(&mut self, window: Option<Duration>) -> &mut Self {
        self.config.message_id_window_ms = window.map(millis);
        self.mark_changed("message_id_window_ms")
    }

    /// Sets whether expired messages become dead letters.
    pub fn dead_letter_expired(&mut self, enabled: bool) -> &mut Self {
        self.config.dead_letter_expired = enabled;
        self.mark_changed("dead_letter_expired")
    }

    /// Sets the time after which a dead letter is deleted.
    pub fn dead_letter_age(&mut self, age: Duration) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().age_ms = Some(millis(age));
        self.mark_changed("dead_letters.age_ms")
    }

    /// Sets the maximum number of dead letters. With 0, failed messages are dropped.
    pub fn dead_letter_messages_max(&mut self, messages: u64) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().messages_max = Some(messages);
        self.mark_changed("dead_letters.messages_max")
    }

    /// Sets the maximum size of all dead letters.
    pub fn dead_letter_bytes_max(&mut self, bytes: u64) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().bytes_max = Some(bytes);
        self.mark_changed("dead_letters.bytes_max")
    }

    /// Sets the maximum number of unsettled messages. `None`: no limit.
    pub fn backlog_messages_max(&mut self, messages: Option<u64>) -> &mut Self {
        self.config.backlog.get_or_insert_default().messages_max = messages;
        self.mark_changed("backlog.messages_max")
    }

    /// Sets the maximum size of all unsettled messages. `None`: no limit.
    pub fn backlog_bytes_max(&mut self, bytes: Option<u64>) -> &mut Self {
        self.config.backlog.get_or_insert_default().bytes_max = bytes;
        self.mark_changed("backlog.bytes_max")
    }

    /// Sets whether only waiting messages count towards the limits of the backlog.
    pub fn backlog_excludes_leased(&mut self, enabled: bool) -> &mut Self {
        self.config.backlog.get_or_insert_default().excludes_leased = enabled;
        self.mark_changed("backlog.excludes_leased")
    }

    /// Sets what happens when the backlog reaches its limit.
    pub fn when_full(&mut self, when_full: v1::WhenFull) -> &mut Self {
        self.config.backlog.get_or_insert_default().when_full = when_full.into();
        self.mark_changed("backlog.when_full")
    }

    /// Sets whether the queue is deleted when its last consumer leaves.
    pub fn delete_when_unused(&mut self, enabled: bool) -> &mut Self {
        self.config.delete_when_unused = enabled;
        self.mark_changed("delete_when_unused")
    }

    /// Sets the time without a consumer after which the queue is deleted. `None`: it does not expire.
    pub fn expires_after(&mut self, time: Option<Duration>) -> &mut Self {
        self.config.expires_after_ms = time.map(millis);
        self.mark_changed("expires_after_ms")
    }

    /// Sets an annotation. `None` removes it.
    pub fn annotation(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        match value {
            Some(value) => self.config.annotations.insert(key.to_owned(), value.to_owned()),
            None => self.config.annotations.remove(key),
        };
        self.mark_changed(&format!("annotations.{key}"))
    }

    fn mark_changed(&mut self, path: &str) -> &mut Self {
        self.paths.push(path.to_owned());
        self
    }
}

/// The settings of a new queue. Unset options have their defaults.
impl From<QueueSettings> for v1::QueueConfig {
    fn from(settings: QueueSettings) -> Self {
        settings.config
    }
}

impl SettingTable for QueueSettings {
    type Config = v1::QueueConfig;

    const ALL: &'static [Setting<Self>] = SETTINGS;
}

const SETTINGS: &[Setting<QueueSettings>] = &[
    Setting {
        option: "lease-timeout",
        label: "Ack timeout",
        summary: "Redeliver a message that is not settled in time, or none",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "30m",
        format: |config| config.lease_timeout_ms.filter(|ms| *ms > 0).map(format_duration_ms),
        parse: |settings, text| Ok(settings.lease_timeout(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "max-attempts",
        label: "Max attempts",
        summary: "Failed attempts until a message becomes a dead letter, or none",
        details: "",
        form: ValueForm::Text("N"),
        initial: "none",
        format: |config| config.max_attempts.map(|max| max.to_string()),
        parse: |settings, text| Ok(settings.max_attempts(or_none(text, parse_value)?.map(NonZero::get))),
    },
    Setting {
        option: "isolate-last-attempt",
        label: "Isolate the last attempt",
        summary: "After a crash in the last attempt, retry each message alone",
        details: "The queue waits until a consumer holds no other message. With false, all messages that the \
                  crashed consumer held in their last attempt become dead letters.",
        form: ValueForm::Boolean,
        initial: "true",
        format: |config| config.isolate_last_attempt.map(|enabled| enabled.to_string()),
        parse: |settings, text| Ok(settings.isolate_last_attempt(parse_value(text)?)),
    },
    Setting {
        option: "backoff",
        label: "Backoff",
        summary: "Delay after a nack or a lease timeout",
        details: "One of none, fixed:DELAY, linear:STEP:MAX and exponential:FIRST:MAX.",
        form: ValueForm::Text("BACKOFF"),
        initial: "exponential:100ms:1m",
        format: |config| Some(format_backoff(config.backoff.as_ref())),
        parse: |settings, text| Ok(settings.backoff(parse_backoff(text)?)),
    },
    Setting {
        option: "dead-letter-topic",
        label: "Dead-letter topic",
        summary: "Existing topic for dead letters; none keeps them in the queue",
        details: "",
        form: ValueForm::Text("TOPIC"),
        initial: "none",
        format: |config| Some(config.dead_letter_topic.clone()).filter(|topic| !topic.is_empty()),
        parse: |settings, text| Ok(settings.dead_letter_topic(or_none(text, Ok)?)),
    },
    Setting {
        option: "dead-letter-routing-key",
        label: "Routing key of dead letters",
        summary: "New routing key of messages in the dead-letter topic; none keeps theirs",
        details: "",
        form: ValueForm::Text("KEY"),
        initial: "none",
        format: |config| config.dead_letter_routing_key.clone(),
        parse: |settings, text| Ok(settings.dead_letter_routing_key(or_none(text, Ok)?)),
    },
    Setting {
        option: "ttl",
        label: "Time to live",
        summary: "Expire messages that wait longer, such as 1h, or none",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "none",
        format: |config| config.ttl_ms.map(format_duration_ms),
        parse: |settings, text| Ok(settings.ttl(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "dead-letter-expired",
        label: "Dead-letter expired messages",
        summary: "Treat expired messages as dead letters instead of dropping them",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.dead_letter_expired.to_string()),
        parse: |settings, text| Ok(settings.dead_letter_expired(parse_value(text)?)),
    },
    Setting {
        option: "dead-letter-at-least-once",
        label: "Dead-letter at least once",
        summary: "Retry a dead letter until the dead-letter topic routes it",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.dead_letter_at_least_once.to_string()),
        parse: |settings, text| Ok(settings.dead_letter_at_least_once(parse_value(text)?)),
    },
    Setting {
        option: "delayed-retry-type",
        label: "Retry type",
        summary: "Count and delay requeues as RabbitMQ 4.3 does",
        details: "",
        form: ValueForm::Choice(&["none", "disabled", "all", "failed", "returned"]),
        initial: "none",
        format: |config| config.retry_type.clone(),
        parse: |settings, text| Ok(settings.retry_type(or_none(text, parse_value)?)),
    },
    Setting {
        option: "keep-dead-letters",
        label: "Keep all dead letters",
        summary: "Refuse publishes instead of dropping the oldest dead letters",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.dead_letters.unwrap_or_default().keeps_all.to_string()),
        parse: |settings, text| Ok(settings.keep_dead_letters(parse_value(text)?)),
    },
    Setting {
        option: "drop-rejected",
        label: "Drop rejected messages",
        summary: "Drop rejected messages instead of treating them as dead letters",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.drop_rejected.to_string()),
        parse: |settings, text| Ok(settings.drop_rejected(parse_value(text)?)),
    },
    Setting {
        option: "dead-letter-age",
        label: "Keep dead letters for",
        summary: "Delete a dead letter after this time",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "7d",
        format: |config| config.dead_letters?.age_ms.map(format_duration_ms),
        parse: |settings, text| Ok(settings.dead_letter_age(parse_duration(text)?)),
    },
    Setting {
        option: "dead-letter-messages-max",
        label: "Max dead letters",
        summary: "Maximum number of dead letters; 0 drops failed messages",
        details: "",
        form: ValueForm::Text("N"),
        initial: "100000",
        format: |config| config.dead_letters?.messages_max.map(|max| max.to_string()),
        parse: |settings, text| Ok(settings.dead_letter_messages_max(parse_value(text)?)),
    },
    Setting {
        option: "dead-letter-bytes-max",
        label: "Size of all dead letters",
        summary: "Maximum size of all dead letters",
        details: "",
        form: ValueForm::Text("SIZE"),
        initial: "1GiB",
        format: |config| config.dead_letters?.bytes_max.map(format_size),
        parse: |settings, text| Ok(settings.dead_letter_bytes_max(parse_size(text)?)),
    },
    Setting {
        option: "backlog-messages-max",
        label: "Max unsettled messages",
        summary: "Maximum number of unsettled messages, or none",
        details: "",
        form: ValueForm::Text("N"),
        initial: "none",
        format: |config| config.backlog?.messages_max.map(|max| max.to_string()),
        parse: |settings, text| {
            Ok(settings.backlog_messages_max(or_none(text, parse_value)?.map(NonZero::get)))
        },
    },
    Setting {
        option: "backlog-bytes-max",
        label: "Size of all unsettled messages",
        summary: "Maximum size of all unsettled messages, such as 500MB, or none",
        details: "",
        form: ValueForm::Text("SIZE"),
        initial: "none",
        format: |config| config.backlog?.bytes_max.map(format_size),
        parse: |settings, text| Ok(settings.backlog_bytes_max(or_none(text, parse_size)?)),
    },
    Setting {
        option: "backlog-excludes-unacked",
        label: "Count only waiting messages",
        summary: "Count only waiting messages towards these limits",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.backlog.unwrap_or_default().excludes_leased.to_string()),
        parse: |settings, text| Ok(settings.backlog_excludes_leased(parse_value(text)?)),
    },
    Setting {
        option: "when-full",
        label: "At these limits",
        summary: "Action when the backlog reaches its limit",
        details: "Refuse new publishes, drop the oldest messages, or turn them into dead letters.",
        form: ValueForm::Choice(&[
            "reject-publish",
            "drop-oldest",
            "dead-letter-oldest",
            "dead-letter-newest",
        ]),
        initial: "reject-publish",
        format: |config| Some(format_when_full(config.backlog.unwrap_or_default().when_full()).to_owned()),
        parse: |settings, text| {
            let name = format!("WHEN_FULL_{}", text.to_uppercase().replace('-', "_"));
            Ok(settings.when_full(v1::WhenFull::from_str_name(&name).ok_or("unknown value")?))
        },
    },
    Setting {
        option: "message-id-window",
        label: "Message ID window",
        summary: "Skip duplicates by message id for this long, or none",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "none",
        format: |config| config.message_id_window_ms.map(format_duration_ms),
        parse: |settings, text| Ok(settings.message_id_window(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "message-ids-max",
        label: "Most message IDs",
        summary: "Forget the oldest message id beyond this number, or none",
        details: "",
        form: ValueForm::Text("COUNT"),
        initial: "none",
        format: |config| config.message_ids_max.map(|max| max.to_string()),
        parse: |settings, text| Ok(settings.message_ids_max(or_none(text, parse_value)?)),
    },
    Setting {
        option: "delete-when-unused",
        label: "Delete when unused",
        summary: "Delete the queue and its messages when its last consumer leaves",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.delete_when_unused.to_string()),
        parse: |settings, text| Ok(settings.delete_when_unused(parse_value(text)?)),
    },
    Setting {
        option: "expires-after",
        label: "Expires after",
        summary: "Delete the queue after this time without consumers, or none",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "none",
        format: |config| config.expires_after_ms.map(format_duration_ms),
        parse: |settings, text| Ok(settings.expires_after(or_none(text, parse_duration)?)),
    },
];
