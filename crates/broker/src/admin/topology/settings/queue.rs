//! The settings of a queue.

use super::{FixedSetting, Setting, Table, optional_topic, optional_topic_to_proto, unknown};
use crate::admin::millis;
use quorate_machine::QueueType;
use quorate_machine::{
    BacklogLimit, Backoff, DeadLetterLimits, QueueConfig, QueueKind, QueueSetting as Change, RetryType,
    WhenFull,
};
use quorate_types::Refusal;
use quorate_wire::v1::backoff::Kind;
use quorate_wire::{self as wire, v1};
use std::time::Duration;

pub(crate) const QUEUE_SETTINGS: Table<v1::QueueConfig, QueueConfig, Change> =
    Table { changeable: CHANGEABLE, fixed: FIXED };

/// Converts a queue's configuration and fills in the defaults.
///
/// # Errors
/// `INVALID_ARGUMENT` if the kind or the `when_full` policy is unknown to this version, the name of the dead-letter
/// topic is invalid, or the highest priority is above 255.
pub(crate) fn parse_queue_config(proto: Option<v1::QueueConfig>) -> Result<QueueConfig, Refusal> {
    let proto = proto.unwrap_or_default();
    let config = QUEUE_SETTINGS.parse_fixed(&proto)?;

    Ok(config.with(&QUEUE_SETTINGS.parse_changeable(&proto)?))
}

pub(crate) fn queue_config_to_proto(config: &QueueConfig) -> v1::QueueConfig {
    let mut proto = QUEUE_SETTINGS.to_proto(config);

    // Clients recognise a queue without a backlog limit by the absent field.
    if config.backlog == BacklogLimit::default() {
        proto.backlog = None;
    }

    proto
}

const CHANGEABLE: &[Setting<v1::QueueConfig, QueueConfig, Change>] = &[
    Setting {
        path: "lease_timeout_ms",
        is_set: |proto| proto.lease_timeout_ms.is_some(),
        parse: |proto| Ok(Change::LeaseTimeout(parse_lease_timeout(proto.lease_timeout_ms))),
        write: |config, proto| proto.lease_timeout_ms = Some(config.lease_timeout.map_or(0, millis)),
    },
    Setting {
        path: "max_attempts",
        is_set: |proto| proto.max_attempts.is_some(),
        parse: |proto| Ok(Change::MaxAttempts(proto.max_attempts)),
        write: |config, proto| proto.max_attempts = config.max_attempts,
    },
    Setting {
        path: "isolate_last_attempt",
        is_set: |proto| proto.isolate_last_attempt.is_some(),
        parse: |proto| {
            let default = QueueConfig::default().isolate_last_attempt;
            Ok(Change::IsolateLastAttempt(proto.isolate_last_attempt.unwrap_or(default)))
        },
        write: |config, proto| proto.isolate_last_attempt = Some(config.isolate_last_attempt),
    },
    Setting {
        path: "backoff",
        is_set: |proto| proto.backoff.is_some(),
        parse: |proto| {
            let kind = proto.backoff.and_then(|backoff| backoff.kind);
            Ok(Change::Backoff(kind.map(parse_backoff).unwrap_or_default()))
        },
        write: |config, proto| proto.backoff = Some(backoff_to_proto(config.backoff)),
    },
    Setting {
        path: "dead_letter_topic",
        is_set: |proto| !proto.dead_letter_topic.is_empty(),
        parse: |proto| Ok(Change::DeadLetterTopic(optional_topic(&proto.dead_letter_topic)?)),
        write: |config, proto| {
            proto.dead_letter_topic = optional_topic_to_proto(config.dead_letter_topic.as_ref());
        },
    },
    Setting {
        path: "dead_letter_routing_key",
        is_set: |proto| proto.dead_letter_routing_key.is_some(),
        parse: |proto| {
            let routing_key = proto.dead_letter_routing_key.as_deref().map(wire::routing_key).transpose()?;
            Ok(Change::DeadLetterRoutingKey(routing_key))
        },
        write: |config, proto| {
            proto.dead_letter_routing_key = config.dead_letter_routing_key.as_ref().map(ToString::to_string);
        },
    },
    Setting {
        path: "ttl_ms",
        is_set: |proto| proto.ttl_ms.is_some(),
        parse: |proto| Ok(Change::Ttl(proto.ttl_ms.map(Duration::from_millis))),
        write: |config, proto| proto.ttl_ms = config.ttl.map(millis),
    },
    Setting {
        path: "dead_letter_expired",
        is_set: |proto| proto.dead_letter_expired,
        parse: |proto| Ok(Change::DeadLetterExpired(proto.dead_letter_expired)),
        write: |config, proto| proto.dead_letter_expired = config.dead_letter_expired,
    },
    Setting {
        path: "dead_letters.age_ms",
        is_set: |proto| proto.dead_letters.unwrap_or_default().age_ms.is_some(),
        parse: |proto| {
            let age = proto.dead_letters.unwrap_or_default().age_ms.map(Duration::from_millis);
            Ok(Change::DeadLetterAge(age.unwrap_or(DeadLetterLimits::default().age)))
        },
        write: |config, proto| {
            proto.dead_letters.get_or_insert_default().age_ms = Some(millis(config.dead_letters.age));
        },
    },
    Setting {
        path: "dead_letters.messages_max",
        is_set: |proto| proto.dead_letters.unwrap_or_default().messages_max.is_some(),
        parse: |proto| {
            let max = proto.dead_letters.unwrap_or_default().messages_max;
            Ok(Change::DeadLetterMessagesMax(max.unwrap_or(DeadLetterLimits::default().messages_max)))
        },
        write: |config, proto| {
            proto.dead_letters.get_or_insert_default().messages_max = Some(config.dead_letters.messages_max);
        },
    },
    Setting {
        path: "dead_letters.bytes_max",
        is_set: |proto| proto.dead_letters.unwrap_or_default().bytes_max.is_some(),
        parse: |proto| {
            let max = proto.dead_letters.unwrap_or_default().bytes_max;
            Ok(Change::DeadLetterBytesMax(max.unwrap_or(DeadLetterLimits::default().bytes_max)))
        },
        write: |config, proto| {
            proto.dead_letters.get_or_insert_default().bytes_max = Some(config.dead_letters.bytes_max);
        },
    },
    Setting {
        path: "backlog.messages_max",
        is_set: |proto| proto.backlog.unwrap_or_default().messages_max.is_some(),
        parse: |proto| Ok(Change::BacklogMessagesMax(proto.backlog.unwrap_or_default().messages_max)),
        write: |config, proto| {
            proto.backlog.get_or_insert_default().messages_max = config.backlog.messages_max;
        },
    },
    Setting {
        path: "backlog.bytes_max",
        is_set: |proto| proto.backlog.unwrap_or_default().bytes_max.is_some(),
        parse: |proto| Ok(Change::BacklogBytesMax(proto.backlog.unwrap_or_default().bytes_max)),
        write: |config, proto| proto.backlog.get_or_insert_default().bytes_max = config.backlog.bytes_max,
    },
    Setting {
        path: "backlog.when_full",
        is_set: |proto| proto.backlog.unwrap_or_default().when_full != 0,
        parse: |proto| Ok(Change::WhenFull(parse_when_full(proto.backlog.unwrap_or_default().when_full)?)),
        write: |config, proto| {
            proto.backlog.get_or_insert_default().when_full =
                when_full_to_proto(config.backlog.when_full).into();
        },
    },
    Setting {
        path: "backlog.excludes_leased",
        is_set: |proto| proto.backlog.unwrap_or_default().excludes_leased,
        parse: |proto| Ok(Change::BacklogExcludesLeased(proto.backlog.unwrap_or_default().excludes_leased)),
        write: |config, proto| {
            proto.backlog.get_or_insert_default().excludes_leased = config.backlog.excludes_leased;
        },
    },
    Setting {
        path: "delete_when_unused",
        is_set: |proto| proto.delete_when_unused,
        parse: |proto| Ok(Change::DeleteWhenUnused(proto.delete_when_unused)),
        write: |config, proto| proto.delete_when_unused = config.lifetime.delete_when_unused,
    },
    Setting {
        path: "expires_after_ms",
        is_set: |proto| proto.expires_after_ms.is_some(),
        parse: |proto| Ok(Change::ExpiresAfter(proto.expires_after_ms.map(Duration::from_millis))),
        write: |config, proto| proto.expires_after_ms = config.lifetime.expires_after.map(millis),
    },
    Setting {
        path: "dead_letter_at_least_once",
        is_set: |proto| proto.dead_letter_at_least_once,
        parse: |proto| Ok(Change::DeadLetterAtLeastOnce(proto.dead_letter_at_least_once)),
        write: |config, proto| proto.dead_letter_at_least_once = config.dead_letter_at_least_once,
    },
    Setting {
        path: "dead_letters.keeps_all",
        is_set: |proto| proto.dead_letters.unwrap_or_default().keeps_all,
        parse: |proto| Ok(Change::KeepDeadLetters(proto.dead_letters.unwrap_or_default().keeps_all)),
        write: |config, proto| {
            proto.dead_letters.get_or_insert_default().keeps_all = config.dead_letters.keeps_all
        },
    },
    Setting {
        path: "retry_type",
        is_set: |proto| proto.retry_type.is_some(),
        parse: |proto| {
            let parsed = proto.retry_type.as_ref().map(|name| RetryType::parse(name.as_bytes())).transpose();
            parsed
                .map(Change::RetryType)
                .map_err(|problem| Refusal::invalid(format_args!("invalid retry type: {problem}")))
        },
        write: |config, proto| proto.retry_type = config.retry_type.map(|one| one.name().to_owned()),
    },
    Setting {
        path: "drop_rejected",
        is_set: |proto| proto.drop_rejected,
        parse: |proto| Ok(Change::DropRejected(proto.drop_rejected)),
        write: |config, proto| proto.drop_rejected = config.drop_rejected,
    },
    Setting {
        path: "message_id_window_ms",
        is_set: |proto| proto.message_id_window_ms.is_some(),
        parse: |proto| Ok(Change::MessageIdWindow(proto.message_id_window_ms.map(Duration::from_millis))),
        write: |config, proto| proto.message_id_window_ms = config.message_id_window.map(millis),
    },
    Setting {
        path: "message_ids_max",
        is_set: |proto| proto.message_ids_max.is_some(),
        parse: |proto| Ok(Change::MessageIdsMax(proto.message_ids_max)),
        write: |config, proto| proto.message_ids_max = config.message_ids_max,
    },
];

const FIXED: &[FixedSetting<v1::QueueConfig, QueueConfig>] = &[
    FixedSetting {
        path: "queue_type",
        is_set: |proto| proto.queue_type != 0,
        parse: |proto, config| {
            config.queue_type = parse_queue_type(proto.queue_type)?;
            Ok(())
        },
        write: |config, proto| proto.queue_type = queue_type_to_proto(config.queue_type).into(),
    },
    FixedSetting {
        path: "priority_max",
        is_set: |proto| proto.priority_max > 0,
        parse: |proto, config| {
            config.priority_max = parse_priority_max(proto.priority_max)?;
            Ok(())
        },
        write: |config, proto| proto.priority_max = config.priority_max.into(),
    },
    FixedSetting {
        path: "kind",
        is_set: |proto| proto.kind != 0,
        parse: |proto, config| {
            config.kind = parse_kind(proto.kind)?;
            Ok(())
        },
        write: |config, proto| proto.kind = kind_to_proto(config.kind).into(),
    },
];

fn parse_lease_timeout(timeout_ms: Option<u64>) -> Option<Duration> {
    match timeout_ms {
        None => QueueConfig::default().lease_timeout,
        Some(0) => None,
        Some(ms) => Some(Duration::from_millis(ms)),
    }
}

fn parse_backoff(kind: Kind) -> Backoff {
    let ms = Duration::from_millis;
    match kind {
        Kind::FixedMs(0) => Backoff::None,
        Kind::FixedMs(delay) => Backoff::Fixed { delay: ms(delay) },
        Kind::Linear(b) => Backoff::Linear { step: ms(b.step_ms), max: ms(b.max_ms) },
        Kind::Exponential(b) => Backoff::Exponential { first: ms(b.first_ms), max: ms(b.max_ms) },
    }
}

fn backoff_to_proto(backoff: Backoff) -> v1::Backoff {
    let kind = match backoff {
        Backoff::None => Kind::FixedMs(0),
        Backoff::Fixed { delay } => Kind::FixedMs(millis(delay)),
        Backoff::Linear { step, max } => {
            Kind::Linear(v1::LinearBackoff { step_ms: millis(step), max_ms: millis(max) })
        }
        Backoff::Exponential { first, max } => {
            Kind::Exponential(v1::ExponentialBackoff { first_ms: millis(first), max_ms: millis(max) })
        }
    };

    v1::Backoff { kind: Some(kind) }
}

fn parse_when_full(when_full: i32) -> Result<WhenFull, Refusal> {
    match v1::WhenFull::try_from(when_full) {
        Ok(v1::WhenFull::Unspecified | v1::WhenFull::RejectPublish) => Ok(WhenFull::RejectPublish),
        Ok(v1::WhenFull::DropOldest) => Ok(WhenFull::DropOldest),
        Ok(v1::WhenFull::DeadLetterOldest) => Ok(WhenFull::DeadLetterOldest),
        Ok(v1::WhenFull::DeadLetterNewest) => Ok(WhenFull::DeadLetterNewest),
        Err(_) => Err(unknown(&format!("policy {when_full} for a full backlog"))),
    }
}

fn when_full_to_proto(when_full: WhenFull) -> v1::WhenFull {
    match when_full {
        WhenFull::RejectPublish => v1::WhenFull::RejectPublish,
        WhenFull::DropOldest => v1::WhenFull::DropOldest,
        WhenFull::DeadLetterOldest => v1::WhenFull::DeadLetterOldest,
        WhenFull::DeadLetterNewest => v1::WhenFull::DeadLetterNewest,
    }
}

fn parse_queue_type(queue_type: i32) -> Result<QueueType, Refusal> {
    match v1::QueueType::try_from(queue_type) {
        Ok(v1::QueueType::Unspecified) => Ok(QueueType::Native),
        Ok(v1::QueueType::Classic) => Ok(QueueType::Classic),
        Ok(v1::QueueType::Quorum) => Ok(QueueType::Quorum),
        Ok(v1::QueueType::Internal) => Err(Refusal::invalid("only the broker creates internal queues")),
        Err(_) => Err(unknown(&format!("queue type {queue_type}"))),
    }
}

fn queue_type_to_proto(queue_type: QueueType) -> v1::QueueType {
    match queue_type {
        QueueType::Native => v1::QueueType::Unspecified,
        QueueType::Classic => v1::QueueType::Classic,
        QueueType::Quorum => v1::QueueType::Quorum,
        QueueType::Reply
        | QueueType::StreamReader
        | QueueType::Delay
        | QueueType::MqttSession
        | QueueType::MqttShare => v1::QueueType::Internal,
    }
}

fn parse_priority_max(priority: u32) -> Result<u8, Refusal> {
    u8::try_from(priority).map_err(|_| {
        Refusal::invalid(format!("the highest priority is {priority}: choose one from 0 to {}", u8::MAX))
    })
}

fn parse_kind(kind: i32) -> Result<QueueKind, Refusal> {
    match v1::QueueKind::try_from(kind) {
        Ok(v1::QueueKind::Unspecified | v1::QueueKind::Shared) => Ok(QueueKind::Shared),
        Ok(v1::QueueKind::Exclusive) => Ok(QueueKind::Exclusive),
        Ok(v1::QueueKind::Failover) => Ok(QueueKind::Failover),
        Ok(v1::QueueKind::KeyShared) => Ok(QueueKind::KeyShared),
        Err(_) => Err(unknown(&format!("queue kind {kind}"))),
    }
}

fn kind_to_proto(kind: QueueKind) -> v1::QueueKind {
    match kind {
        QueueKind::Shared => v1::QueueKind::Shared,
        QueueKind::Exclusive => v1::QueueKind::Exclusive,
        QueueKind::Failover => v1::QueueKind::Failover,
        QueueKind::KeyShared => v1::QueueKind::KeyShared,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::Lifetime;

    #[test]
    fn queue_config_round_trips() {
        let ms = Duration::from_millis;
        let backoffs = [
            Backoff::None,
            Backoff::Fixed { delay: ms(5) },
            Backoff::Linear { step: ms(5), max: ms(50) },
            Backoff::Exponential { first: ms(5), max: ms(50) },
        ];
        let policies =
            [WhenFull::RejectPublish, WhenFull::DropOldest, WhenFull::DeadLetterOldest, WhenFull::DropOldest];
        for (backoff, when_full) in backoffs.into_iter().zip(policies) {
            let backlog = BacklogLimit {
                messages_max: Some(8),
                bytes_max: Some(1 << 40),
                when_full,
                excludes_leased: true,
            };
            let config = QueueConfig {
                lease_timeout: (backoff != Backoff::None).then_some(ms(7)),
                max_attempts: Some(3),
                backoff,
                dead_letter_topic: Some(wire::topic("dead").unwrap()),
                dead_letter_routing_key: Some(wire::routing_key("").unwrap()),
                ttl: Some(ms(6)),
                dead_letters: DeadLetterLimits {
                    age: ms(8),
                    messages_max: 0,
                    bytes_max: 1 << 40,
                    keeps_all: true,
                },
                retry_type: Some(RetryType::Failed),
                dead_letter_expired: true,
                backlog,
                priority_max: 200,
                isolate_last_attempt: false,
                kind: QueueKind::Failover,
                lifetime: Lifetime { owner: None, delete_when_unused: true, expires_after: Some(ms(9)) },
                dead_letter_at_least_once: true,
                drop_rejected: true,
                message_id_window: Some(Duration::from_secs(8)),
                message_ids_max: Some(9),
                queue_type: QueueType::Quorum,
                policy: None,
            };
            assert_eq!(parse_queue_config(Some(queue_config_to_proto(&config))), Ok(config));
        }
        assert_eq!(parse_queue_config(None), Ok(QueueConfig::default()));
        let too_high = v1::QueueConfig { priority_max: 256, ..Default::default() };
        assert!(parse_queue_config(Some(too_high)).is_err());
        let wrong = v1::QueueConfig { dead_letter_topic: "\n".to_owned(), ..Default::default() };
        assert!(parse_queue_config(Some(wrong)).is_err());
        let backlog = Some(v1::BacklogLimit { when_full: 9, ..Default::default() });
        assert!(parse_queue_config(Some(v1::QueueConfig { backlog, ..Default::default() })).is_err());
    }

    #[test]
    fn table_has_every_setting_of_the_state_machine_with_its_default() {
        let parsed = QUEUE_SETTINGS.parse_changeable(&v1::QueueConfig::default()).unwrap();

        for setting in QueueConfig::default().into_settings() {
            // Only the broker sets the policy.
            assert!(
                parsed.contains(&setting) || setting == quorate_machine::QueueSetting::Policy(None),
                "{setting:?}"
            );
        }
    }
}
