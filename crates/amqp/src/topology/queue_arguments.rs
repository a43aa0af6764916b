//! Translates the arguments of a queue into the settings of its subscription.

use super::argument_reader::ArgumentReader;
use crate::exception::Exception;
use quorate_machine::{Backoff, DeadLetterLimits, Lifetime, SubscriptionConfig, SubscriptionKind};

pub(super) const QUEUE_TYPE: &str = "x-queue-type";
const DELIVERY_LIMIT: &str = "x-delivery-limit";
const EXPIRES: &str = "x-expires";
const KEEP_DEAD_LETTERS: &str = "x-keep-dead-letters";
const KEY_ORDERED: &str = "x-key-ordered";
const MAX_PRIORITY: &str = "x-max-priority";
const RETRY_MAX: &str = "x-delayed-retry-max";
const RETRY_MIN: &str = "x-delayed-retry-min";
const RETRY_TYPE: &str = "x-delayed-retry-type";
const SINGLE_ACTIVE_CONSUMER: &str = "x-single-active-consumer";

/// The arguments that must be the same in every declaration of a queue.
pub(super) const COMPARED: [&str; 9] = [
    DELIVERY_LIMIT,
    EXPIRES,
    KEEP_DEAD_LETTERS,
    KEY_ORDERED,
    MAX_PRIORITY,
    RETRY_MAX,
    RETRY_MIN,
    RETRY_TYPE,
    SINGLE_ACTIVE_CONSUMER,
];

/// Arguments that change how a queue treats messages, and that Quorate does not support. Other unknown arguments are
/// ignored, as in RabbitMQ.
const UNSUPPORTED: [&str; 9] = [
    "x-consumer-timeout",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-age",
    "x-max-length",
    "x-max-length-bytes",
    "x-message-ttl",
    "x-overflow",
];

/// Returns the settings of a queue with these arguments that is neither exclusive nor auto-delete.
pub(super) fn parse(arguments: ArgumentReader<'_>) -> Result<SubscriptionConfig, Exception> {
    check_queue_type(arguments)?;
    arguments.refuse_unsupported(&UNSUPPORTED)?;

    let priority_max = arguments.integer(MAX_PRIORITY, 0..=u8::MAX.into())?.unwrap_or(0);

    Ok(SubscriptionConfig {
        kind: parse_kind(arguments, priority_max > 0)?,
        priority_max: u8::try_from(priority_max).unwrap_or(u8::MAX),
        lifetime: Lifetime { expires_after: arguments.duration(EXPIRES)?, ..Lifetime::default() },
        max_attempts: parse_max_attempts(arguments)?,
        backoff: parse_backoff(arguments)?,
        dead_letters: parse_dead_letter_limits(arguments)?,
        // Workers hold scheduled tasks unacked for hours.
        lease_timeout: None,
        // Isolation waits until a consumer holds no message, which a consumer that acks in batches never does.
        isolate_last_attempt: false,
        ..SubscriptionConfig::default()
    })
}

/// Both `classic` and `quorum` select Quorate's replicated queue, which allows every combination of flags.
fn check_queue_type(arguments: ArgumentReader<'_>) -> Result<(), Exception> {
    match arguments.string(QUEUE_TYPE)? {
        None | Some(b"classic" | b"quorum") => Ok(()),
        Some(b"stream") => Err(Exception::unsupported("the queue type 'stream'")),
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            Err(arguments.invalid(QUEUE_TYPE, format_args!("\"unsupported queue type '{other}'\"")))
        }
    }
}

fn parse_kind(arguments: ArgumentReader<'_>, has_priorities: bool) -> Result<SubscriptionKind, Exception> {
    let has_single_active_consumer = arguments.flag(SINGLE_ACTIVE_CONSUMER)? == Some(true);

    if arguments.flag(KEY_ORDERED)? != Some(true) {
        return Ok(if has_single_active_consumer {
            SubscriptionKind::Failover
        } else {
            SubscriptionKind::Shared
        });
    }
    if has_single_active_consumer || has_priorities {
        let problem = format_args!("cannot be combined with {SINGLE_ACTIVE_CONSUMER} or {MAX_PRIORITY}");
        return Err(arguments.invalid(KEY_ORDERED, problem));
    }

    Ok(SubscriptionKind::KeyShared)
}

/// The limit counts redeliveries, and a negative number means no limit.
fn parse_max_attempts(arguments: ArgumentReader<'_>) -> Result<Option<u32>, Exception> {
    let limit = arguments.integer(DELIVERY_LIMIT, i64::MIN..=i64::MAX)?;

    Ok(limit.and_then(|limit| u32::try_from(limit).ok()?.checked_add(1)))
}

/// Without these arguments, applications expect a requeued message again at once.
fn parse_backoff(arguments: ArgumentReader<'_>) -> Result<Backoff, Exception> {
    match arguments.string(RETRY_TYPE)? {
        None | Some(b"disabled") => return Ok(Backoff::None),
        Some(b"all" | b"failed" | b"returned") => {}
        Some(_) => return Err(arguments.invalid(RETRY_TYPE, "expected disabled, all, failed or returned")),
    }

    let Some(step) = arguments.duration(RETRY_MIN)? else {
        return Err(arguments.invalid(RETRY_TYPE, format_args!("needs {RETRY_MIN}")));
    };
    let max = arguments.duration(RETRY_MAX)?.unwrap_or(step);

    Ok(Backoff::Linear { step, max })
}

/// Without the argument, applications reject a message to delete it.
fn parse_dead_letter_limits(arguments: ArgumentReader<'_>) -> Result<DeadLetterLimits, Exception> {
    let limits = DeadLetterLimits::default();
    let keeps_dead_letters = arguments.flag(KEEP_DEAD_LETTERS)? == Some(true);

    Ok(if keeps_dead_letters { limits } else { DeadLetterLimits { messages_max: 0, ..limits } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{TableBuilder, Value};
    use crate::topology::Resource;
    use std::time::Duration;

    fn parsed(entries: &[(&str, Value<'_>)]) -> Result<SubscriptionConfig, String> {
        let mut builder = TableBuilder::default();
        for (name, value) in entries {
            builder.push(name, *value);
        }

        parse(ArgumentReader { table: builder.table(), resource: Resource::queue("q", "/") })
            .map_err(|exception| exception.text)
    }

    #[test]
    fn delivery_limit_counts_redeliveries() {
        let attempts = |limit| parsed(&[(DELIVERY_LIMIT, Value::Integer(limit))]).unwrap().max_attempts;

        assert_eq!([0, 4, -1, i64::MAX].map(attempts), [Some(1), Some(5), None, None]);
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

        assert_eq!(parsed(&[ordered]).unwrap().kind, SubscriptionKind::KeyShared);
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
