//! Converts the settings of topics and queues between `quorate.v1` and the state machine.
//!
//! Each setting has one entry in a [`Table`], which serves creating, changing and describing. Names and enum values are
//! checked here. The state machine checks numeric ranges and combinations of settings.

mod queue;
mod topic;

pub(crate) use queue::{QUEUE_SETTINGS, parse_queue_config, queue_config_to_proto};
pub(crate) use topic::{TOPIC_SETTINGS, parse_topic_config, topic_config_to_proto};

use quorate_types::{Refusal, TopicName};
use quorate_wire as wire;

/// All settings of a topic or of a queue.
///
/// `Proto` is their protobuf message, `Config` is their struct in the state machine, and `Change` is the state machine's
/// enum for a new value of one setting.
pub(crate) struct Table<Proto: 'static, Config: 'static, Change: 'static> {
    pub(super) changeable: &'static [Setting<Proto, Config, Change>],
    pub(super) fixed: &'static [FixedSetting<Proto, Config>],
}

/// A setting that can be changed at any time.
pub(super) struct Setting<Proto, Config, Change> {
    /// The name of the field in an update mask.
    pub(super) path: &'static str,
    /// Whether a request sets the field. A request without a mask changes only such fields.
    pub(super) is_set: fn(&Proto) -> bool,
    /// Returns the default if the field is not set.
    pub(super) parse: fn(&Proto) -> Result<Change, Refusal>,
    write: fn(&Config, &mut Proto),
}

/// A setting that cannot be changed after creation. It has no `Change`, so `parse` stores the value directly.
pub(super) struct FixedSetting<Proto, Config> {
    pub(super) path: &'static str,
    pub(super) is_set: fn(&Proto) -> bool,
    parse: fn(&Proto, &mut Config) -> Result<(), Refusal>,
    write: fn(&Config, &mut Proto),
}

impl<Proto: Default, Config: Default, Change> Table<Proto, Config, Change> {
    /// Returns a configuration with the fixed settings of `proto`, and the defaults of all others.
    pub(super) fn parse_fixed(&self, proto: &Proto) -> Result<Config, Refusal> {
        let mut config = Config::default();
        for setting in self.fixed {
            (setting.parse)(proto, &mut config)?;
        }

        Ok(config)
    }

    fn parse_changeable(&self, proto: &Proto) -> Result<Vec<Change>, Refusal> {
        self.changeable.iter().map(|setting| (setting.parse)(proto)).collect()
    }

    fn to_proto(&self, config: &Config) -> Proto {
        let mut proto = Proto::default();
        for setting in self.changeable {
            (setting.write)(config, &mut proto);
        }
        for setting in self.fixed {
            (setting.write)(config, &mut proto);
        }

        proto
    }
}

/// Parses the name of a topic. An empty name means no topic.
fn optional_topic(name: &str) -> Result<Option<TopicName>, Refusal> {
    (!name.is_empty()).then(|| wire::topic(name)).transpose()
}

fn optional_topic_to_proto(topic: Option<&TopicName>) -> String {
    topic.map(ToString::to_string).unwrap_or_default()
}

/// The refusal for an enum value that this version does not know.
fn unknown(value: &str) -> Refusal {
    Refusal::invalid(format!("unknown {value}: choose one that this version supports"))
}
