//! The settings of a topic.

use super::{FixedSetting, Setting, Table, optional_topic, optional_topic_to_proto, unknown};
use crate::admin::millis;
use quorate_machine::{HashInput, Routing, TopicConfig, TopicSetting as Change};
use quorate_types::Refusal;
use quorate_wire::v1;
use std::time::Duration;

pub(crate) const TOPIC_SETTINGS: Table<v1::TopicConfig, TopicConfig, Change> =
    Table { changeable: CHANGEABLE, fixed: FIXED };

/// Converts a topic's configuration.
///
/// # Errors
/// `INVALID_ARGUMENT` if the name of the alternate topic is invalid, or the routing is unknown to this version.
pub(crate) fn parse_topic_config(proto: Option<v1::TopicConfig>) -> Result<TopicConfig, Refusal> {
    let proto = proto.unwrap_or_default();
    let config = TOPIC_SETTINGS.parse_fixed(&proto)?;

    Ok(config.with(&TOPIC_SETTINGS.parse_changeable(&proto)?))
}

pub(crate) fn topic_config_to_proto(config: &TopicConfig) -> v1::TopicConfig {
    TOPIC_SETTINGS.to_proto(config)
}

const CHANGEABLE: &[Setting<v1::TopicConfig, TopicConfig, Change>] = &[
    Setting {
        path: "retention_ms",
        is_set: |proto| proto.retention_ms.is_some(),
        parse: |proto| Ok(Change::RetentionAge(proto.retention_ms.map(Duration::from_millis))),
        write: |config, proto| proto.retention_ms = config.retention_age.map(millis),
    },
    Setting {
        path: "retention_bytes",
        is_set: |proto| proto.retention_bytes.is_some(),
        parse: |proto| Ok(Change::RetentionBytes(proto.retention_bytes)),
        write: |config, proto| proto.retention_bytes = config.retention_bytes,
    },
    Setting {
        path: "ttl_ms",
        is_set: |proto| proto.ttl_ms.is_some(),
        parse: |proto| Ok(Change::Ttl(proto.ttl_ms.map(Duration::from_millis))),
        write: |config, proto| proto.ttl_ms = config.ttl.map(millis),
    },
    Setting {
        path: "alternate_topic",
        is_set: |proto| !proto.alternate_topic.is_empty(),
        parse: |proto| Ok(Change::AlternateTopic(optional_topic(&proto.alternate_topic)?)),
        write: |config, proto| {
            proto.alternate_topic = optional_topic_to_proto(config.alternate_topic.as_ref());
        },
    },
    Setting {
        path: "compacted",
        is_set: |proto| proto.compacted,
        parse: |proto| Ok(Change::Compacted(proto.compacted)),
        write: |config, proto| proto.compacted = config.compacted,
    },
    Setting {
        path: "message_id_window_ms",
        is_set: |proto| proto.message_id_window_ms.is_some(),
        parse: |proto| Ok(Change::MessageIdWindow(proto.message_id_window_ms.map(Duration::from_millis))),
        write: |config, proto| proto.message_id_window_ms = config.message_id_window.map(millis),
    },
    Setting {
        path: "delete_when_unused",
        is_set: |proto| proto.delete_when_unused,
        parse: |proto| Ok(Change::DeleteWhenUnused(proto.delete_when_unused)),
        write: |config, proto| proto.delete_when_unused = config.delete_when_unused,
    },
    Setting {
        path: "message_ids_max",
        is_set: |proto| proto.message_ids_max.is_some(),
        parse: |proto| Ok(Change::MessageIdsMax(proto.message_ids_max)),
        write: |config, proto| proto.message_ids_max = config.message_ids_max,
    },
];

const FIXED: &[FixedSetting<v1::TopicConfig, TopicConfig>] = &[
    FixedSetting {
        path: "internal",
        is_set: |proto| proto.internal,
        parse: |proto, config| {
            config.is_internal = proto.internal;
            Ok(())
        },
        write: |config, proto| proto.internal = config.is_internal,
    },
    FixedSetting {
        path: "delayed",
        is_set: |proto| proto.delayed,
        parse: |proto, config| {
            config.has_delays = proto.delayed;
            Ok(())
        },
        write: |config, proto| proto.delayed = config.has_delays,
    },
    FixedSetting {
        path: "spread_by_key",
        is_set: |proto| proto.spread_by_key,
        parse: |proto, config| {
            config.spread_by_key = proto.spread_by_key;
            Ok(())
        },
        write: |config, proto| proto.spread_by_key = config.spread_by_key,
    },
    FixedSetting {
        path: "routing",
        is_set: |proto| proto.routing != 0,
        parse: |proto, config| {
            config.routing = parse_routing(proto.routing)?;
            Ok(())
        },
        write: |config, proto| proto.routing = routing_to_proto(config.routing).into(),
    },
    FixedSetting {
        path: "hash_input",
        is_set: |proto| !proto.hash_input.is_empty(),
        parse: |proto, config| {
            config.hash_input = parse_hash_input(proto)?;
            Ok(())
        },
        write: |config, proto| {
            if config.hash_input != HashInput::RoutingKey {
                proto.hash_input = config.hash_input.to_string();
            }
        },
    },
];

fn parse_hash_input(proto: &v1::TopicConfig) -> Result<HashInput, Refusal> {
    match proto.hash_input.as_str() {
        "" => Ok(HashInput::RoutingKey),
        text if proto.routing() == v1::Routing::Hash => text.parse().map_err(Refusal::invalid),
        _ => Err(Refusal::invalid("the topic has a hash input, but does not route by hash")),
    }
}

fn parse_routing(routing: i32) -> Result<Routing, Refusal> {
    match v1::Routing::try_from(routing) {
        Ok(v1::Routing::Unspecified | v1::Routing::Filters) => Ok(Routing::Filters),
        Ok(v1::Routing::Name) => Ok(Routing::Name),
        Ok(v1::Routing::Hash) => Ok(Routing::Hash),
        Err(_) => Err(unknown(&format!("routing {routing}"))),
    }
}

fn routing_to_proto(routing: Routing) -> v1::Routing {
    match routing {
        Routing::Filters => v1::Routing::Filters,
        Routing::Name => v1::Routing::Name,
        Routing::Hash => v1::Routing::Hash,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire as wire;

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
            routing: Routing::Hash,
            hash_input: HashInput::Header("customer".into()),
            delete_when_unused: true,
            message_ids_max: Some(9),
            is_internal: true,
            has_delays: true,
            policy: None,
        };
        for config in [config, TopicConfig::default()] {
            assert_eq!(parse_topic_config(Some(topic_config_to_proto(&config))), Ok(config));
        }
        let wrong = v1::TopicConfig { alternate_topic: "\n".to_owned(), ..Default::default() };
        assert!(parse_topic_config(Some(wrong)).is_err());
    }

    #[test]
    fn table_has_every_setting_of_the_state_machine_with_its_default() {
        let parsed = TOPIC_SETTINGS.parse_changeable(&v1::TopicConfig::default()).unwrap();

        for setting in TopicConfig::default().into_settings() {
            // Only the broker sets the policy.
            assert!(
                parsed.contains(&setting) || setting == quorate_machine::TopicSetting::Policy(None),
                "{setting:?}"
            );
        }
    }
}
