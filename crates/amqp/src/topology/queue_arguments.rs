//! Translates the arguments of a queue into its settings.

use super::argument_reader::ArgumentReader;
use super::arguments::Arguments;
use super::exchange::{DEDUPLICATION_WINDOW, parse_cache_size};
use super::names::exchange_of_topic;
use crate::exception::Exception;
use quorate_machine::{BacklogLimit, Backoff, DeadLetterLimits, Lifetime, QueueConfig, QueueKind, WhenFull};
use quorate_machine::{QueuePolicy, QueueType, RetryType};
use quorate_types::RoutingKey;
use serde_json::{Value as Json, json};
use std::time::Duration;

pub(super) const QUEUE_TYPE: &str = "x-queue-type";
pub(super) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
pub(super) const MAX_LENGTH_BYTES: &str = "x-max-length-bytes";
pub(super) const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
pub(super) const DEAD_LETTER_ROUTING_KEY: &str = "x-dead-letter-routing-key";
const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";
const DELIVERY_LIMIT: &str = "x-delivery-limit";
const EXPIRES: &str = "x-expires";
const KEEP_DEAD_LETTERS: &str = "x-keep-dead-letters";
const KEY_ORDERED: &str = "x-key-ordered";
const MAX_LENGTH: &str = "x-max-length";
const MAX_PRIORITY: &str = "x-max-priority";
const MESSAGE_TTL: &str = "x-message-ttl";
const OVERFLOW: &str = "x-overflow";
const RETRY_MAX: &str = "x-delayed-retry-max";
const RETRY_MIN: &str = "x-delayed-retry-min";
const RETRY_TYPE: &str = "x-delayed-retry-type";
const SINGLE_ACTIVE_CONSUMER: &str = "x-single-active-consumer";

/// The arguments that must be the same in every declaration of a queue.
pub(super) const COMPARED: [&str; 17] = [
    DEDUPLICATION_WINDOW,
    DEAD_LETTER_EXCHANGE,
    DEAD_LETTER_ROUTING_KEY,
    DEAD_LETTER_STRATEGY,
    DELIVERY_LIMIT,
    EXPIRES,
    KEEP_DEAD_LETTERS,
    KEY_ORDERED,
    MAX_LENGTH,
    MAX_LENGTH_BYTES,
    MAX_PRIORITY,
    MESSAGE_TTL,
    OVERFLOW,
    RETRY_MAX,
    RETRY_MIN,
    RETRY_TYPE,
    SINGLE_ACTIVE_CONSUMER,
];

/// Returns the settings of a queue with these arguments that is neither exclusive nor auto-delete.
pub(super) fn parse(arguments: ArgumentReader<'_>) -> Result<QueueConfig, Exception> {
    let queue_type = parse_queue_type(arguments)?;
    arguments.duration(CONSUMER_TIMEOUT)?;

    let priority_max = arguments.integer(MAX_PRIORITY, 0..=u8::MAX.into())?.unwrap_or(0);

    let dead_letter_topic = arguments.exchange(DEAD_LETTER_EXCHANGE)?;
    let dead_letters = parse_dead_letter_limits(arguments)?;
    let has_dead_letters = dead_letter_topic.is_some() || dead_letters.messages_max > 0;

    Ok(QueueConfig {
        kind: parse_kind(arguments, priority_max > 0)?,
        priority_max: u8::try_from(priority_max).unwrap_or(u8::MAX),
        lifetime: Lifetime { expires_after: arguments.duration(EXPIRES)?, ..Lifetime::default() },
        max_attempts: parse_max_attempts(arguments)?,
        backoff: parse_backoff(arguments)?,
        retry_type: parse_retry_type(arguments)?,
        ttl: parse_ttl(arguments)?,
        backlog: parse_backlog_limit(arguments, has_dead_letters)?,
        dead_letter_routing_key: parse_dead_letter_routing_key(arguments)?,
        dead_letter_expired: has_dead_letters,
        dead_letter_topic,
        dead_letters,
        // Workers hold scheduled tasks unacked for hours.
        lease_timeout: None,
        // Isolation waits until a consumer holds no message, which a consumer that acks in batches never does.
        isolate_last_attempt: false,
        queue_type,
        dead_letter_at_least_once: is_at_least_once(arguments)?,
        drop_rejected: false,
        message_id_window: arguments.duration(DEDUPLICATION_WINDOW)?,
        message_ids_max: parse_cache_size(arguments)?,
        policy: None,
    })
}

/// Replaces the limits and the dead-letter destination in the arguments of a declaration with the queue's current settings.
pub(super) fn update(arguments: &mut Arguments, config: &QueueConfig) {
    let limit = config.max_attempts.map(|attempts| match attempts {
        QueueConfig::UNLIMITED_ATTEMPTS => -1,
        attempts => i64::from(attempts) - 1,
    });
    let exchange = config.dead_letter_topic.as_ref().map(|topic| exchange_of_topic(topic.as_str()));

    let settings = [
        (MAX_LENGTH, json!(config.backlog.messages_max)),
        (MAX_LENGTH_BYTES, json!(config.backlog.bytes_max)),
        (MESSAGE_TTL, json!(config.ttl.map(|ttl| ttl.as_millis()))),
        (EXPIRES, json!(config.lifetime.expires_after.map(|time| time.as_millis()))),
        (DELIVERY_LIMIT, json!(limit)),
        (DEAD_LETTER_EXCHANGE, json!(exchange.map(String::from_utf8_lossy))),
        (DEAD_LETTER_ROUTING_KEY, json!(config.dead_letter_routing_key.as_ref().map(RoutingKey::as_str))),
    ];

    for (name, current) in settings {
        if current.is_null() {
            arguments.0.remove(name);
        } else if !arguments.get(name).is_some_and(|declared| is_synonym(name, declared, &current)) {
            arguments.0.insert(name.to_owned(), current);
        }
    }
}

/// Whether the arguments ask for `at-least-once` without the other arguments that it needs.
pub(super) fn has_ineffective_strategy(arguments: ArgumentReader<'_>) -> bool {
    arguments.string(DEAD_LETTER_STRATEGY) == Ok(Some(b"at-least-once"))
        && is_at_least_once(arguments) == Ok(false)
}

/// Whether [`parse`] turns the declared value into the current one, although they differ.
fn is_synonym(name: &str, declared: &Json, current: &Json) -> bool {
    match name {
        MESSAGE_TTL => *declared == 0 && *current == 1,
        DELIVERY_LIMIT => {
            *current == -1 && declared.as_i64().is_some_and(|limit| u32::try_from(limit).is_err())
        }
        _ => false,
    }
}

/// Returns the settings of a policy. `own` has its keys as arguments, and `combined` has the arguments that are in effect.
pub(super) fn parse_policy(
    own: ArgumentReader<'_>,
    combined: ArgumentReader<'_>,
) -> Result<QueuePolicy, Exception> {
    let sets = |name| own.table.get(name).is_some();

    Ok(QueuePolicy {
        max_attempts: parse_max_attempts(own)?,
        expires_after: own.duration(EXPIRES)?,
        ttl: parse_ttl(own)?,
        messages_max: own.count(MAX_LENGTH)?,
        bytes_max: own.count(MAX_LENGTH_BYTES)?,
        when_full: parse_overflow(combined)?,
        dead_letter_topic: own.exchange(DEAD_LETTER_EXCHANGE)?,
        dead_letter_routing_key: parse_dead_letter_routing_key(combined)?
            .filter(|_| sets(DEAD_LETTER_ROUTING_KEY)),
        dead_letter_at_least_once: is_at_least_once(combined)?,
        keeps_dead_letters: parse_dead_letter_limits(combined)?.keeps_all,
        retry_type: parse_retry_type(own)?,
        backoff: Some(parse_backoff(combined)?).filter(|_| sets(RETRY_TYPE)),
        message_id_window: own.duration(DEDUPLICATION_WINDOW)?,
    })
}

/// With 1 ms instead of 0, a waiting consumer receives the message, as in RabbitMQ.
fn parse_ttl(arguments: ArgumentReader<'_>) -> Result<Option<Duration>, Exception> {
    Ok(arguments.duration_or_zero(MESSAGE_TTL)?.map(|ttl| ttl.max(Duration::from_millis(1))))
}

/// `None` stands for `drop-head`.
fn parse_overflow(arguments: ArgumentReader<'_>) -> Result<Option<WhenFull>, Exception> {
    match arguments.string(OVERFLOW)? {
        None | Some(b"drop-head") => Ok(None),
        Some(b"reject-publish") => Ok(Some(WhenFull::RejectPublish)),
        Some(b"reject-publish-dlx") => Ok(Some(WhenFull::DeadLetterNewest)),
        Some(_) => Err(arguments.invalid(OVERFLOW, "invalid_overflow")),
    }
}

/// Both `classic` and `quorum` select Quorate's replicated queue, which allows every combination of flags.
fn parse_queue_type(arguments: ArgumentReader<'_>) -> Result<QueueType, Exception> {
    match arguments.string(QUEUE_TYPE)? {
        None | Some(b"classic") => Ok(QueueType::Classic),
        Some(b"quorum") => Ok(QueueType::Quorum),

        Some(other) => {
            let other = String::from_utf8_lossy(other);
            Err(arguments.invalid(QUEUE_TYPE, format_args!("\"unsupported queue type '{other}'\"")))
        }
    }
}

fn parse_kind(arguments: ArgumentReader<'_>, has_priorities: bool) -> Result<QueueKind, Exception> {
    let has_single_active_consumer = arguments.flag(SINGLE_ACTIVE_CONSUMER)? == Some(true);

    if arguments.flag(KEY_ORDERED)? != Some(true) {
        return Ok(if has_single_active_consumer { QueueKind::Failover } else { QueueKind::Shared });
    }
    if has_single_active_consumer || has_priorities {
        let problem = format_args!("cannot be combined with {SINGLE_ACTIVE_CONSUMER} or {MAX_PRIORITY}");
        return Err(arguments.invalid(KEY_ORDERED, problem));
    }

    Ok(QueueKind::KeyShared)
}

/// The limit counts redeliveries, and a negative number means no limit.
fn parse_max_attempts(arguments: ArgumentReader<'_>) -> Result<Option<u32>, Exception> {
    let limit = arguments.integer(DELIVERY_LIMIT, i64::MIN..=i64::MAX)?;

    Ok(limit.map(|limit| {
        u32::try_from(limit).map_or(QueueConfig::UNLIMITED_ATTEMPTS, |limit| limit.saturating_add(1))
    }))
}

fn parse_retry_type(arguments: ArgumentReader<'_>) -> Result<Option<RetryType>, Exception> {
    arguments
        .string(RETRY_TYPE)?
        .map(RetryType::parse)
        .transpose()
        .map_err(|problem| arguments.invalid(RETRY_TYPE, problem))
}

/// Without these arguments, applications expect a requeued message again at once.
fn parse_backoff(arguments: ArgumentReader<'_>) -> Result<Backoff, Exception> {
    if matches!(parse_retry_type(arguments)?, None | Some(RetryType::Disabled)) {
        return Ok(Backoff::None);
    }

    let Some(step) = arguments.duration(RETRY_MIN)? else {
        return Err(arguments.invalid(RETRY_TYPE, format_args!("needs {RETRY_MIN}")));
    };
    let max = arguments.duration(RETRY_MAX)?.unwrap_or(step);

    Ok(Backoff::Linear { step, max })
}

fn parse_backlog_limit(
    arguments: ArgumentReader<'_>,
    has_dead_letters: bool,
) -> Result<BacklogLimit, Exception> {
    let drop_head = if has_dead_letters { WhenFull::DeadLetterOldest } else { WhenFull::DropOldest };
    let when_full = parse_overflow(arguments)?.unwrap_or(drop_head);

    Ok(BacklogLimit {
        messages_max: arguments.count(MAX_LENGTH)?,
        bytes_max: arguments.count(MAX_LENGTH_BYTES)?,
        when_full,
        excludes_leased: true,
    })
}

fn parse_dead_letter_routing_key(arguments: ArgumentReader<'_>) -> Result<Option<RoutingKey>, Exception> {
    let Some(key) = arguments.string(DEAD_LETTER_ROUTING_KEY)? else { return Ok(None) };
    if arguments.string(DEAD_LETTER_EXCHANGE)?.is_none() {
        return Err(arguments.invalid(DEAD_LETTER_ROUTING_KEY, "routing_key_but_no_dlx_defined"));
    }

    let key = std::str::from_utf8(key)
        .map_err(|_| arguments.invalid(DEAD_LETTER_ROUTING_KEY, "must be UTF-8 text"))?;
    RoutingKey::parse(key).map(Some).map_err(|error| arguments.invalid(DEAD_LETTER_ROUTING_KEY, error))
}

/// As in RabbitMQ, the strategy needs `reject-publish`, because dead letters that wait can make the queue refuse publishes.
fn is_at_least_once(arguments: ArgumentReader<'_>) -> Result<bool, Exception> {
    match arguments.string(DEAD_LETTER_STRATEGY)? {
        None | Some(b"at-most-once") => Ok(false),
        Some(b"at-least-once") => Ok(arguments.string(DEAD_LETTER_EXCHANGE)?.is_some()
            && parse_overflow(arguments)? == Some(WhenFull::RejectPublish)),
        Some(_) => Err(arguments.invalid(DEAD_LETTER_STRATEGY, "invalid_dlx_strategy")),
    }
}

/// Without these arguments, applications expect that a dead letter without a destination is deleted.
fn parse_dead_letter_limits(arguments: ArgumentReader<'_>) -> Result<DeadLetterLimits, Exception> {
    let keeps_all = arguments.flag(KEEP_DEAD_LETTERS)? == Some(true);

    let limits = DeadLetterLimits { keeps_all, ..DeadLetterLimits::default() };
    Ok(if keeps_all || is_at_least_once(arguments)? {
        limits
    } else {
        DeadLetterLimits { messages_max: 0, ..limits }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{TableBuilder, Value};
    use crate::topology::Resource;
    use std::time::Duration;

    fn parsed(entries: &[(&str, Value<'_>)]) -> Result<QueueConfig, String> {
        let mut builder = TableBuilder::default();
        for (name, value) in entries {
            builder.push(name, *value);
        }

        parse(ArgumentReader { table: builder.table(), resource: Resource::queue("q", "/") })
            .map_err(|exception| exception.text)
    }

    #[test]
    fn delivery_limit_counts_redeliveries() {
        let attempts =
            |limit| parsed(&[(DELIVERY_LIMIT, Value::Integer(limit))]).unwrap().effective().max_attempts;

        assert_eq!([0, 4, -1, i64::MAX].map(attempts), [Some(1), Some(5), None, None]);
    }

    #[test]
    fn arguments_follow_the_settings() {
        let declared = json!({ MESSAGE_TTL: 0, DELIVERY_LIMIT: -5, DEAD_LETTER_EXCHANGE: "", MAX_LENGTH: 5, "x-own": 1 });
        let mut arguments = Arguments(declared.as_object().unwrap().clone());
        let table = TableBuilder::from_json(&arguments.0);
        let reader = ArgumentReader { table: table.table(), resource: Resource::queue("q", "/") };
        let mut config = parse(reader).unwrap();

        update(&mut arguments, &config);
        assert_eq!(json!(arguments), declared);

        config.backlog.messages_max = Some(9);
        config.ttl = None;
        update(&mut arguments, &config);
        assert_eq!(arguments.get(MAX_LENGTH), Some(&json!(9)));
        assert_eq!(arguments.get(MESSAGE_TTL), None);
    }

    #[test]
    fn delayed_retry_needs_its_type_and_its_minimum() {
        let kind = (RETRY_TYPE, Value::String(b"all"));
        let min = (RETRY_MIN, Value::Integer(1_000));
        let max = (RETRY_MAX, Value::Integer(5_000));
        let step = Duration::from_secs(1);

        assert_eq!(parsed(&[kind, min, max]).unwrap().backoff, Backoff::Linear { step, max: 5 * step });
        assert_eq!(parsed(&[kind, min]).unwrap().backoff, Backoff::Linear { step, max: step });
        assert_eq!(parsed(&[min, max]).unwrap().backoff, Backoff::None);
        assert!(parsed(&[kind]).unwrap_err().ends_with("needs x-delayed-retry-min"));
    }

    #[test]
    fn order_per_key_excludes_priorities_and_a_single_consumer() {
        let ordered = (KEY_ORDERED, Value::Bool(true));

        assert_eq!(parsed(&[ordered]).unwrap().kind, QueueKind::KeyShared);
        assert!(parsed(&[ordered, (MAX_PRIORITY, Value::Integer(1))]).is_err());
        assert!(parsed(&[ordered, (SINGLE_ACTIVE_CONSUMER, Value::Bool(true))]).is_err());
    }

    #[test]
    fn priorities_end_at_255() {
        let priority_max =
            |max| parsed(&[(MAX_PRIORITY, Value::Integer(max))]).map(|config| config.priority_max);

        assert_eq!(priority_max(255), Ok(255));
        assert!(priority_max(256).unwrap_err().ends_with("{value_too_large,256}"));
    }
}
