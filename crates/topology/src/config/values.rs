//! Reads the settings of an object, with the defaults of its type.

use crate::{ObjectType, Setting, SettingValue, Settings, table};
use quorate_types::{DEFAULT_EXCHANGE, TopicName};
use std::time::Duration;

/// The settings that are in effect for one object. Each method returns `None` for a setting that is switched off.
pub(crate) struct Values {
    pub(crate) object: ObjectType,
    /// The values from the object and its policies.
    pub(crate) given: Settings,
}

impl Values {
    pub(crate) fn get(&self, setting: &Setting) -> SettingValue {
        self.given.get(setting).cloned().unwrap_or_else(|| self.default_value(setting))
    }

    pub(crate) fn default_value(&self, setting: &Setting) -> SettingValue {
        setting.parse(self.default_text(setting)).unwrap_or(SettingValue::Unset)
    }

    /// As in RabbitMQ, `at-least-once` needs `reject-publish`, because waiting dead letters can make the queue refuse publishes.
    pub(crate) fn allows_at_least_once(&self) -> bool {
        self.text(table::OVERFLOW) == "reject-publish"
    }

    pub(crate) fn flag(&self, setting: &Setting) -> bool {
        self.get(setting) == SettingValue::Flag(true)
    }

    pub(crate) fn count(&self, setting: &Setting) -> Option<u64> {
        let value = self.get(setting);
        value.as_count().filter(|_| value != setting.none.into())
    }

    pub(crate) fn small_count(&self, setting: &Setting) -> Option<u32> {
        self.count(setting).map(|count| count.try_into().unwrap_or(u32::MAX))
    }

    pub(crate) fn time(&self, setting: &Setting) -> Option<Duration> {
        self.count(setting).map(Duration::from_millis)
    }

    pub(crate) fn text(&self, setting: &Setting) -> &str {
        self.given.text(setting).unwrap_or(self.default_text(setting))
    }

    pub(crate) fn topic(&self, setting: &Setting) -> Option<TopicName> {
        self.given.topic(setting)
    }

    fn default_text(&self, setting: &Setting) -> &'static str {
        if setting.key == table::DEAD_LETTER_STRATEGY.key && !self.allows_at_least_once() {
            setting.default
        } else {
            setting.default_text(self.object)
        }
    }
}

impl Settings {
    /// The topic that a setting names. As in RabbitMQ, an empty dead-letter exchange is the default exchange, and an empty
    /// alternate exchange is none.
    pub fn topic(&self, setting: &Setting) -> Option<TopicName> {
        let name = self.text(setting)?;
        let is_default = name.is_empty() && setting.key == table::DEAD_LETTER_EXCHANGE.key;

        TopicName::parse(if is_default { DEFAULT_EXCHANGE } else { name }).ok()
    }

    /// The dead-letter or alternate topic to which these settings send messages.
    pub fn target(&self) -> Option<TopicName> {
        self.topic(table::DEAD_LETTER_EXCHANGE).or_else(|| self.topic(table::ALTERNATE_EXCHANGE))
    }
}
