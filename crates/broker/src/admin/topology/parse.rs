//! Converts the fields of `quorate.v1.Admin` requests to the types of the state machine. Names, filters and enum values
//! are checked here. The state machine checks numeric ranges and combinations of settings.

use quorate_machine::{
    BacklogLimit, Backoff, DeadLetterLimits, Lifetime, Routing, SeekTo, Start, SubscriptionConfig,
    SubscriptionKind, TopicConfig, WhenFull,
};
use quorate_types::{HeaderMatch, MatchRule, Millis, Refusal, Selector, TopicName};
use quorate_wire as wire;
use quorate_wire::v1::{self, backoff::Kind};
use std::time::Duration;

/// Converts a topic's configuration.
///
/// # Errors
/// `INVALID_ARGUMENT` if the name of the alternate topic is invalid, or the routing is unknown to this version.
pub(crate) fn parse_topic_config(config: Option<v1::TopicConfig>) -> Result<TopicConfig, Refusal> {
    let config = config.unwrap_or_default();
    Ok(TopicConfig {
        retention_age: config.retention_ms.map(Duration::from_millis),
        retention_bytes: config.retention_bytes,
        ttl: config.ttl_ms.map(Duration::from_millis),
        alternate_topic: optional_topic(&config.alternate_topic)?,
        message_id_window: config.message_id_window_ms.map(Duration::from_millis),
        compacted: config.compacted,
        spread_by_key: config.spread_by_key,
        routing: parse_routing(config.routing)?,
        delete_when_unused: config.delete_when_unused,
    })
}

fn parse_routing(routing: i32) -> Result<Routing, Refusal> {
    match v1::Routing::try_from(routing) {
        Ok(v1::Routing::Unspecified | v1::Routing::Filters) => Ok(Routing::Filters),
        Ok(v1::Routing::Name) => Ok(Routing::Name),
        Ok(v1::Routing::Hash) => Ok(Routing::Hash),
        Err(_) => Err(unknown(&format!("routing {routing}"))),
    }
}

/// Parses the name of a topic. An empty name means no topic.
fn optional_topic(name: &str) -> Result<Option<TopicName>, Refusal> {
    (!name.is_empty()).then(|| wire::topic(name)).transpose()
}

/// Parses the subject filter and header conditions of a binding.
///
/// # Errors
/// `INVALID_ARGUMENT` if the filter or the header conditions are invalid.
pub(crate) fn parse_selector(binding: &v1::Binding) -> Result<Selector, Refusal> {
    let filter = wire::filter(&binding.filter, binding.filter_kind)?;
    Ok(Selector { filter, headers: binding.headers.as_ref().map(parse_header_match).transpose()? })
}

fn parse_header_match(
    v1::HeaderMatch { rule, headers, names }: &v1::HeaderMatch,
) -> Result<HeaderMatch, Refusal> {
    let rule = match v1::MatchRule::try_from(*rule) {
        Ok(v1::MatchRule::Unspecified | v1::MatchRule::All) => MatchRule::All,
        Ok(v1::MatchRule::Any) => MatchRule::Any,
        Err(_) => {
            return Err(Refusal::invalid(format!("unknown header match rule {rule}: choose all or any")));
        }
    };
    let pairs = headers.iter().map(|header| (header.name.clone(), header.value.clone()));
    let condition = if names.is_empty() {
        HeaderMatch::new(rule, pairs)
    } else {
        HeaderMatch::with_names(rule, pairs, names.clone())
    };

    condition.map_err(Refusal::invalid)
}

/// Converts a subscription's configuration and fills in the defaults.
///
/// # Errors
/// `INVALID_ARGUMENT` if the kind or the `when_full` policy is unknown to this version, the name of the dead-letter
/// topic is invalid, or the highest priority is above 255.
pub(crate) fn parse_subscription_config(
    config: Option<v1::SubscriptionConfig>,
) -> Result<SubscriptionConfig, Refusal> {
    let (config, default) = (config.unwrap_or_default(), SubscriptionConfig::default());
    Ok(SubscriptionConfig {
        kind: parse_kind(config.kind)?,
        lease_timeout: match config.lease_timeout_ms {
            None => default.lease_timeout,
            Some(0) => None,
            Some(ms) => Some(Duration::from_millis(ms)),
        },
        isolate_last_attempt: config.isolate_last_attempt.unwrap_or(default.isolate_last_attempt),
        max_attempts: config.max_attempts,
        backoff: config.backoff.and_then(|backoff| backoff.kind).map_or(default.backoff, parse_backoff),
        dead_letter_topic: optional_topic(&config.dead_letter_topic)?,
        dead_letter_subject: config.dead_letter_subject.as_deref().map(wire::subject).transpose()?,
        ttl: config.ttl_ms.map(Duration::from_millis),
        dead_letters: config.dead_letters.map_or(default.dead_letters, parse_dead_letter_limits),
        dead_letter_expired: config.dead_letter_expired,
        backlog: config.backlog.map(parse_backlog_limit).transpose()?.unwrap_or_default(),
        priority_max: parse_priority_max(config.priority_max)?,
        lifetime: Lifetime {
            owner: None,
            delete_when_unused: config.delete_when_unused,
            expires_after: config.expires_after_ms.map(Duration::from_millis),
        },
    })
}

fn parse_priority_max(priority: u32) -> Result<u8, Refusal> {
    u8::try_from(priority).map_err(|_| {
        Refusal::invalid(format!("the highest priority is {priority}: choose one from 0 to {}", u8::MAX))
    })
}

fn parse_dead_letter_limits(limits: v1::DeadLetterLimits) -> DeadLetterLimits {
    let default = DeadLetterLimits::default();
    DeadLetterLimits {
        age: limits.age_ms.map_or(default.age, Duration::from_millis),
        messages_max: limits.messages_max.unwrap_or(default.messages_max),
        bytes_max: limits.bytes_max.unwrap_or(default.bytes_max),
    }
}

fn parse_backlog_limit(limit: v1::BacklogLimit) -> Result<BacklogLimit, Refusal> {
    let when_full = match v1::WhenFull::try_from(limit.when_full) {
        Ok(v1::WhenFull::Unspecified | v1::WhenFull::RejectPublish) => WhenFull::RejectPublish,
        Ok(v1::WhenFull::DropOldest) => WhenFull::DropOldest,
        Ok(v1::WhenFull::DeadLetterOldest) => WhenFull::DeadLetterOldest,
        Err(_) => return Err(unknown(&format!("policy {} for a full backlog", limit.when_full))),
    };
    Ok(BacklogLimit {
        messages_max: limit.messages_max,
        bytes_max: limit.bytes_max,
        when_full,
        excludes_leased: limit.excludes_leased,
    })
}

fn parse_kind(kind: i32) -> Result<SubscriptionKind, Refusal> {
    match v1::SubscriptionKind::try_from(kind) {
        Ok(v1::SubscriptionKind::Unspecified | v1::SubscriptionKind::Shared) => Ok(SubscriptionKind::Shared),
        Ok(v1::SubscriptionKind::Exclusive) => Ok(SubscriptionKind::Exclusive),
        Ok(v1::SubscriptionKind::Failover) => Ok(SubscriptionKind::Failover),
        Ok(v1::SubscriptionKind::KeyShared) => Ok(SubscriptionKind::KeyShared),
        Err(_) => Err(unknown(&format!("subscription kind {kind}"))),
    }
}

/// The refusal for an enum value that this version does not know.
fn unknown(value: &str) -> Refusal {
    Refusal::invalid(format!("unknown {value}: choose one that this version supports"))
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

pub(crate) fn parse_start(start: Option<v1::Start>) -> Start {
    match start.and_then(|start| start.from) {
        None => Start::Latest,
        Some(v1::start::From::Offset(offset)) => Start::Offset(offset),
        Some(v1::start::From::TimeMs(ms)) => Start::Time(Millis::new(ms)),
    }
}

/// Parses the target of a seek. No target means the end of the topics.
///
/// # Errors
/// `INVALID_ARGUMENT` if the name of the mark is invalid.
pub(crate) fn parse_seek(to: Option<&v1::seek_subscription_request::To>) -> Result<SeekTo, Refusal> {
    use v1::seek_subscription_request::To;
    Ok(match to {
        None => SeekTo::Start(Start::Latest),
        Some(To::Offset(offset)) => SeekTo::Start(Start::Offset(*offset)),
        Some(To::TimeMs(ms)) => SeekTo::Start(Start::Time(Millis::new(*ms))),
        Some(To::Mark(name)) => SeekTo::Mark(wire::mark(name)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::topology::convert::{
        binding_to_proto, subscription_config_to_proto, topic_config_to_proto,
    };
    use bytes::Bytes;
    use quorate_machine::BindingView;
    use quorate_types::Filter;

    #[test]
    fn subscription_config_round_trips() {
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
            let config = SubscriptionConfig {
                lease_timeout: (backoff != Backoff::None).then_some(ms(7)),
                max_attempts: Some(3),
                backoff,
                dead_letter_topic: Some(wire::topic("dead").unwrap()),
                dead_letter_subject: Some(wire::subject("").unwrap()),
                ttl: Some(ms(6)),
                dead_letters: DeadLetterLimits { age: ms(8), messages_max: 0, bytes_max: 1 << 40 },
                dead_letter_expired: true,
                backlog,
                priority_max: 200,
                isolate_last_attempt: false,
                kind: SubscriptionKind::Failover,
                lifetime: Lifetime { owner: None, delete_when_unused: true, expires_after: Some(ms(9)) },
            };
            assert_eq!(parse_subscription_config(Some(subscription_config_to_proto(&config))), Ok(config));
        }
        assert_eq!(parse_subscription_config(None), Ok(SubscriptionConfig::default()));
        let too_high = v1::SubscriptionConfig { priority_max: 256, ..Default::default() };
        assert!(parse_subscription_config(Some(too_high)).is_err());
        let wrong = v1::SubscriptionConfig { dead_letter_topic: "\n".to_owned(), ..Default::default() };
        assert!(parse_subscription_config(Some(wrong)).is_err());
        let backlog = Some(v1::BacklogLimit { when_full: 9, ..Default::default() });
        assert!(
            parse_subscription_config(Some(v1::SubscriptionConfig { backlog, ..Default::default() }))
                .is_err()
        );
    }

    #[test]
    fn topic_config_round_trips() {
        let config = TopicConfig {
            ttl: Some(Duration::from_millis(9)),
            retention_age: Some(Duration::from_millis(7)),
            retention_bytes: Some(8),
            alternate_topic: Some(wire::topic("rest").unwrap()),
            message_id_window: Some(Duration::from_millis(6)),
            compacted: true,
            spread_by_key: true,
            routing: Routing::Name,
            delete_when_unused: true,
        };
        for config in [config, TopicConfig::default()] {
            assert_eq!(parse_topic_config(Some(topic_config_to_proto(&config))), Ok(config));
        }
        let wrong = v1::TopicConfig { alternate_topic: "\n".to_owned(), ..Default::default() };
        assert!(parse_topic_config(Some(wrong)).is_err());
    }

    #[test]
    fn binding_selector_round_trips() {
        let filters = [Filter::pattern(""), Filter::exact("a*"), Filter::all("k")].map(Result::unwrap);
        let pairs = [("k".to_owned(), Bytes::from_static(&[0, 255])), ("j".to_owned(), Bytes::new())];
        let header_match =
            [MatchRule::All, MatchRule::Any].map(|rule| HeaderMatch::new(rule, pairs.clone()).ok());
        for (filter, headers) in filters.into_iter().zip([None].into_iter().chain(header_match)) {
            let selector = Selector { filter, headers };
            let view = BindingView {
                topic: wire::topic("t").unwrap(),
                subscription: wire::subscription("s").unwrap(),
                selector: selector.clone(),
            };
            assert_eq!(parse_selector(&binding_to_proto(&view)), Ok(selector));
        }
        let rule = |rule| v1::HeaderMatch { rule, headers: vec![v1::Header::default()], names: Vec::new() };
        for headers in [rule(9), rule(0), v1::HeaderMatch::default()] {
            let wrong = v1::Binding { headers: Some(headers), ..Default::default() };
            assert!(parse_selector(&wrong).is_err());
        }
    }
}
