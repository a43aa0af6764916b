//! Fuzz targets of this crate's decoders: see docs/development/fuzzing.md.

use crate::{
    ClusterId, FailureText, Filter, FilterKind, HeaderMatch, Permission, ProducerName, QueueName, Reason,
    RoleName, RoutingKey, Selector, TopicName, TraceParent, UserName, VhostName,
};
use quorate_fuzz::{InputStats, Source, run};
use std::fmt::{Debug, Display};

/// If `text` parses, asserts that the parsed value displays as `text`.
fn assert_round_trip<T: Display + Debug, E>(
    text: &str,
    stats: &InputStats,
    parse: impl Fn(&str) -> Result<T, E>,
) {
    let read = parse(text);
    if let Ok(read) = &read {
        assert_eq!(read.to_string(), text);
        stats.count_valid();
    }
    stats.count_damaged(read.is_ok());
}

#[test]
fn fuzz_names() {
    run!(|source, stats| {
        let mut bytes = source.text().repeat(1 + source.below(60)).into_bytes();
        if source.boolean() {
            source.damage(&mut bytes);
        }
        let text = &String::from_utf8_lossy(&bytes);
        match source.byte() % 9 {
            0 => assert_round_trip(text, stats, VhostName::parse),
            1 => assert_round_trip(text, stats, TopicName::parse),
            2 => assert_round_trip(text, stats, QueueName::parse),
            3 => assert_round_trip(text, stats, ProducerName::parse),
            4 => assert_round_trip(text, stats, RoleName::parse),
            5 => assert_round_trip(text, stats, UserName::parse),
            6 => assert_round_trip(text, stats, RoutingKey::parse),
            7 => assert_round_trip(text, stats, FailureText::parse),
            _ => assert_round_trip(text, stats, Filter::parse),
        }
        let (reason, permission) = (Reason::from_code(text), Permission::from_text(text));
        assert!(reason.is_none_or(|reason| reason.code() == text));
        assert!(permission.is_none_or(|permission| permission.as_str() == text));
    });
}

#[test]
fn fuzz_cluster_id() {
    run!(|source, stats| {
        let id = ClusterId::new(source.any().unwrap());
        stats.count_valid();
        let text = id.to_string();
        assert_eq!(ClusterId::parse(&text), Some(id));
        let mut bytes = text.into_bytes();
        source.damage(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        let read = ClusterId::parse(&text);
        stats.count_damaged(read.is_some());
        assert!(read.is_none_or(|id| id.to_string() == text.to_lowercase()));
    });
}

/// A valid selector does not panic on any routing key or headers. If `matches_all` is true, every routing key matches.
#[test]
fn fuzz_selector() {
    run!(|source, stats| {
        let words = ["a", "b", "*", "#", "", "a*", "\n"];
        let joined = |source: &mut Source<'_>| {
            let words: Vec<&str> =
                (0..source.below(9)).filter_map(|_| source.choose(&words).copied()).collect();
            words.join(".")
        };
        let (filter, routing_key) = (joined(source), joined(source));
        let kind = source.choose(&[FilterKind::Pattern, FilterKind::Exact, FilterKind::All]).copied();
        let filter = kind.map_or_else(|| Filter::parse(&filter), |kind| Filter::new(kind, &filter));
        stats.count_damaged(filter.is_ok());
        let Ok(filter) = filter else { return };
        stats.count_valid();
        assert!(filter.matches(&routing_key) || !filter.matches_all());
        let pairs = (0..source.below(20)).map(|_| (source.text(), source.bytes(3))).collect::<Vec<_>>();
        let pairs = pairs.iter().map(|(name, value)| crate::message::Header::string(name, value));
        let headers = HeaderMatch::new(source.any().unwrap(), pairs.clone()).ok();
        let selector = Selector { filter, headers, arguments: Box::default() };
        let _ = selector.matches(&routing_key, &pairs.collect());
    });
}

#[test]
fn fuzz_traceparent() {
    run!(|source, stats| {
        let parent =
            TraceParent::new_root([source.number(), source.number()], source.number(), source.boolean());
        stats.count_valid();
        let mut bytes = parent.to_string().into_bytes();
        assert_eq!(TraceParent::parse(&bytes), Ok(parent));
        source.damage(&mut bytes);
        let read = TraceParent::parse(&bytes);
        stats.count_damaged(read.is_ok());
        if let Ok(read) = read {
            assert_eq!(TraceParent::parse(read.to_string().as_bytes()), Ok(read));
        }
    });
}

/// A valid name or filter of MQTT can be translated, and a name matches itself as a filter.
#[test]
fn fuzz_mqtt_names() {
    use crate::mqtt::{ClientId, TopicFilter, TopicPath};

    run!(|source, stats| {
        let mut bytes = b"$share/workers/spBv1.0/+/#".to_vec();
        stats.count_valid();
        source.damage(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);

        let filter = TopicFilter::parse(&text);
        stats.count_damaged(filter.is_ok());
        if let Ok(filter) = &filter {
            assert_eq!(filter.binding().as_str().len(), filter.pattern().len());
            assert_eq!(filter.share_queue().is_some(), filter.group().is_some());
        }

        if let Ok(name) = TopicPath::parse(&text) {
            assert_eq!(TopicPath::of_routing_key(name.routing_key().as_str()).as_ref(), Some(&name));
            assert!(
                text.starts_with(TopicFilter::SHARED) || filter.is_ok_and(|filter| filter.matches(&name))
            );
        }
        if let Ok(id) = ClientId::parse(&text) {
            assert_eq!(ClientId::of_queue(id.queue_name().as_str()), Some(id));
        }
    });
}
