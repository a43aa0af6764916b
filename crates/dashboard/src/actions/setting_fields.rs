//! The settings of subscriptions and topics as fields of the forms in `settings.rs`. The fields have the names and the
//! syntax of the options of `quorate subscription configure` and `quorate topic configure`.

use quorate_client::syntax::{
    format_backoff, format_duration_ms, format_size, format_when_full, parse_backoff, parse_duration,
    parse_size,
};
use quorate_client::{SubscriptionSettings, TopicSettings, v1};
use std::fmt::Display;
use std::str::FromStr;

/// One setting. `C` holds the current values of all settings, and `S` collects the changes.
pub(super) struct Setting<C, S> {
    pub(super) option: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// The possible values. Empty for free text.
    pub(super) choices: &'static [&'static str],
    /// Formats the current value. Returns `None` if the setting is switched off.
    pub(super) get: fn(&C) -> Option<String>,
    pub(super) set: for<'a> fn(&'a mut S, &str) -> Result<&'a mut S, String>,
}

const BOOLEAN: &[&str] = &["false", "true"];
const WHEN_FULL: &[&str] = &["reject-publish", "drop-oldest", "dead-letter-oldest"];

pub(super) const OF_SUBSCRIPTION: &[Setting<v1::SubscriptionConfig, SubscriptionSettings>] = &[
    Setting {
        option: "lease-timeout",
        label: "Lease timeout",
        hint: "A message that is not settled in this time is delivered again. Such as 30m, or none.",
        choices: &[],
        get: |config| config.lease_timeout_ms.filter(|ms| *ms > 0).map(format_duration_ms),
        set: |settings, text| Ok(settings.lease_timeout(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "max-attempts",
        label: "Max attempts",
        hint: "Failed attempts until a message becomes a dead letter, or none.",
        choices: &[],
        get: |config| config.max_attempts.map(|max| max.to_string()),
        set: |settings, text| Ok(settings.max_attempts(or_none(text, parse)?)),
    },
    Setting {
        option: "isolate-last-attempt",
        label: "Isolate the last attempt",
        hint: "If a consumer crashes with several messages, each gets one more attempt, alone.",
        choices: BOOLEAN,
        get: |config| config.isolate_last_attempt.map(|enabled| enabled.to_string()),
        set: |settings, text| Ok(settings.isolate_last_attempt(parse(text)?)),
    },
    Setting {
        option: "backoff",
        label: "Backoff",
        hint: "The delay before a retry: none, fixed:5s, linear:1s:1m or exponential:1s:10m.",
        choices: &[],
        get: |config| Some(format_backoff(config.backoff.as_ref())),
        set: |settings, text| Ok(settings.backoff(parse_backoff(text)?)),
    },
    Setting {
        option: "dead-letter-topic",
        label: "Dead-letter topic",
        hint: "With none, dead letters stay in the subscription.",
        choices: &[],
        get: |config| Some(config.dead_letter_topic.clone()).filter(|topic| !topic.is_empty()),
        set: |settings, text| Ok(settings.dead_letter_topic(or_none(text, Ok)?)),
    },
    Setting {
        option: "dead-letter-subject",
        label: "Subject of dead letters",
        hint: "With none, they keep their subject.",
        choices: &[],
        get: |config| config.dead_letter_subject.clone(),
        set: |settings, text| Ok(settings.dead_letter_subject(or_none(text, Ok)?)),
    },
    Setting {
        option: "ttl",
        label: "Time to live",
        hint: "A message that waits longer expires. A duration, or none.",
        choices: &[],
        get: |config| config.ttl_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.ttl(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "dead-letter-expired",
        label: "Dead-letter expired messages",
        hint: "Otherwise they are dropped.",
        choices: BOOLEAN,
        get: |config| Some(config.dead_letter_expired.to_string()),
        set: |settings, text| Ok(settings.dead_letter_expired(parse(text)?)),
    },
    Setting {
        option: "dead-letter-age",
        label: "Keep dead letters for",
        hint: "Such as 7d.",
        choices: &[],
        get: |config| config.dead_letters?.age_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.dead_letter_age(parse_duration(text)?)),
    },
    Setting {
        option: "dead-letter-messages-max",
        label: "Max dead letters",
        hint: "With 0, failed messages are dropped.",
        choices: &[],
        get: |config| config.dead_letters?.messages_max.map(|max| max.to_string()),
        set: |settings, text| Ok(settings.dead_letter_messages_max(parse(text)?)),
    },
    Setting {
        option: "dead-letter-bytes-max",
        label: "Size of all dead letters",
        hint: "Such as 1GiB.",
        choices: &[],
        get: |config| config.dead_letters?.bytes_max.map(format_size),
        set: |settings, text| Ok(settings.dead_letter_bytes_max(parse_size(text)?)),
    },
    Setting {
        option: "backlog-messages-max",
        label: "Max unsettled messages",
        hint: "A number, or none.",
        choices: &[],
        get: |config| config.backlog?.messages_max.map(|max| max.to_string()),
        set: |settings, text| Ok(settings.backlog_messages_max(or_none(text, parse)?)),
    },
    Setting {
        option: "backlog-bytes-max",
        label: "Size of all unsettled messages",
        hint: "Such as 500MB, or none.",
        choices: &[],
        get: |config| config.backlog?.bytes_max.map(format_size),
        set: |settings, text| Ok(settings.backlog_bytes_max(or_none(text, parse_size)?)),
    },
    Setting {
        option: "backlog-excludes-leased",
        label: "Count only waiting messages",
        hint: "Otherwise messages at a consumer count too.",
        choices: BOOLEAN,
        get: |config| Some(config.backlog.unwrap_or_default().excludes_leased.to_string()),
        set: |settings, text| Ok(settings.backlog_excludes_leased(parse(text)?)),
    },
    Setting {
        option: "when-full",
        label: "At these limits",
        hint: "",
        choices: WHEN_FULL,
        get: |config| Some(format_when_full(config.backlog.unwrap_or_default().when_full()).to_owned()),
        set: |settings, text| {
            let name = format!("WHEN_FULL_{}", text.to_uppercase().replace('-', "_"));
            Ok(settings.when_full(v1::WhenFull::from_str_name(&name).ok_or("unknown value")?))
        },
    },
    Setting {
        option: "delete-when-unused",
        label: "Delete when unused",
        hint: "Deletes the subscription and its messages when its last consumer leaves.",
        choices: BOOLEAN,
        get: |config| Some(config.delete_when_unused.to_string()),
        set: |settings, text| Ok(settings.delete_when_unused(parse(text)?)),
    },
    Setting {
        option: "expires-after",
        label: "Expires after",
        hint: "Deletes the subscription and its messages after this time without a consumer. A duration, or none.",
        choices: &[],
        get: |config| config.expires_after_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.expires_after(or_none(text, parse_duration)?)),
    },
];

pub(super) const OF_TOPIC: &[Setting<v1::TopicConfig, TopicSettings>] = &[
    Setting {
        option: "retention-age",
        label: "Retention age",
        hint: "Settled messages are retained up to this age, such as 7d, or none.",
        choices: &[],
        get: |config| config.retention_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.retention_age(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "retention-bytes",
        label: "Retention size",
        hint: "Settled messages are retained up to this size, such as 10GB, or none.",
        choices: &[],
        get: |config| config.retention_bytes.map(format_size),
        set: |settings, text| Ok(settings.retention_bytes(or_none(text, parse_size)?)),
    },
    Setting {
        option: "ttl",
        label: "Time to live",
        hint: "A message that waits longer expires. A duration, or none.",
        choices: &[],
        get: |config| config.ttl_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.ttl(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "alternate-topic",
        label: "Alternate topic",
        hint: "Receives the messages that match no binding. A topic, or none.",
        choices: &[],
        get: |config| Some(config.alternate_topic.clone()).filter(|topic| !topic.is_empty()),
        set: |settings, text| Ok(settings.alternate_topic(or_none(text, Ok)?)),
    },
    Setting {
        option: "message-id-window",
        label: "Message ID window",
        hint: "Duplicates are detected for this long. A duration, or none.",
        choices: &[],
        get: |config| config.message_id_window_ms.map(format_duration_ms),
        set: |settings, text| Ok(settings.message_id_window(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "compact",
        label: "Compacted",
        hint: "Keeps the newest message of each key, however old.",
        choices: BOOLEAN,
        get: |config| Some(config.compacted.to_string()),
        set: |settings, text| Ok(settings.compacted(parse(text)?)),
    },
    Setting {
        option: "delete-when-unused",
        label: "Delete when unused",
        hint: "Deletes the topic when its last binding is removed.",
        choices: BOOLEAN,
        get: |config| Some(config.delete_when_unused.to_string()),
        set: |settings, text| Ok(settings.delete_when_unused(parse(text)?)),
    },
];

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

fn or_none<'a, T>(text: &'a str, parse: impl Fn(&'a str) -> Result<T, String>) -> Result<Option<T>, String> {
    (text != "none").then(|| parse(text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shown_value_can_be_read_back() {
        let topic = v1::TopicConfig {
            retention_ms: Some(90_061_500),
            retention_bytes: Some(1_500),
            compacted: true,
            ..Default::default()
        };
        let mut settings = TopicSettings::default();
        for Setting { get, set, .. } in OF_TOPIC {
            set(&mut settings, get(&topic).as_deref().unwrap_or("none")).unwrap();
        }
        assert_eq!(v1::TopicConfig::from(settings), topic);

        let subscription = v1::SubscriptionConfig {
            lease_timeout_ms: Some(1_800_000),
            isolate_last_attempt: Some(false),
            max_attempts: Some(5),
            backoff: Some(parse_backoff("exponential:100ms:1m").unwrap()),
            dead_letter_topic: "failed".to_owned(),
            dead_letter_subject: Some("retry".to_owned()),
            ttl_ms: Some(5_000),
            dead_letters: Some(v1::DeadLetterLimits {
                age_ms: Some(1),
                messages_max: Some(0),
                bytes_max: Some(1 << 30),
            }),
            backlog: Some(v1::BacklogLimit {
                messages_max: Some(7),
                bytes_max: None,
                when_full: v1::WhenFull::DropOldest.into(),
                excludes_leased: true,
            }),
            delete_when_unused: true,
            expires_after_ms: Some(90_000),
            ..Default::default()
        };
        let mut settings = SubscriptionSettings::default();
        for Setting { get, set, .. } in OF_SUBSCRIPTION {
            set(&mut settings, get(&subscription).as_deref().unwrap_or("none")).unwrap();
        }
        assert_eq!(v1::SubscriptionConfig::from(settings), subscription);
    }
}
