//! The settings of a topic that can be changed after its creation.

use super::table::{Setting, SettingTable, ValueForm, or_none, parse_value};
use crate::options::millis;
use crate::syntax::{format_duration_ms, format_size, parse_duration, parse_size};
use quorate_wire::v1;
use std::time::Duration;

/// New values for some settings of a topic. [`v1::TopicConfig`] describes each setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicSettings {
    pub(super) config: v1::TopicConfig,
    /// Names of the fields of `config` that were set.
    pub(super) paths: Vec<String>,
}

impl TopicSettings {
    /// Sets the maximum age of retained messages. `None` removes the limit. With neither an age nor a size limit,
    /// settled messages are retained only by compaction.
    pub fn retention_age(&mut self, age: Option<Duration>) -> &mut Self {
        self.config.retention_ms = age.map(millis);
        self.mark_changed("retention_ms")
    }

    /// Sets the maximum size of retained messages on each shard. `None` removes the limit: see [`Self::retention_age`].
    pub fn retention_bytes(&mut self, bytes: Option<u64>) -> &mut Self {
        self.config.retention_bytes = bytes;
        self.mark_changed("retention_bytes")
    }

    /// Sets the time to live of messages that are published from now on. `None`: only a message's own TTL applies.
    pub fn ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        self.config.ttl_ms = ttl.map(millis);
        self.mark_changed("ttl_ms")
    }

    /// Sets the topic that receives messages that match no binding.
    pub fn alternate_topic(&mut self, topic: Option<&str>) -> &mut Self {
        self.config.alternate_topic = topic.unwrap_or_default().to_owned();
        self.mark_changed("alternate_topic")
    }

    /// Sets whether the newest message of each key is kept.
    pub fn compacted(&mut self, compacted: bool) -> &mut Self {
        self.config.compacted = compacted;
        self.mark_changed("compacted")
    }

    /// Sets the most message ids to remember. The oldest is forgotten to make room.
    pub fn message_ids_max(&mut self, max: Option<u32>) -> &mut Self {
        self.config.message_ids_max = max;
        self.mark_changed("message_ids_max")
    }

    /// Sets how long duplicates are detected by their message id. `None` switches the detection off.
    pub fn message_id_window(&mut self, window: Option<Duration>) -> &mut Self {
        self.config.message_id_window_ms = window.map(millis);
        self.mark_changed("message_id_window_ms")
    }

    /// Sets whether the topic is deleted when its last binding is removed.
    pub fn delete_when_unused(&mut self, delete: bool) -> &mut Self {
        self.config.delete_when_unused = delete;
        self.mark_changed("delete_when_unused")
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

/// The settings of a new topic. Unset options have their defaults.
impl From<TopicSettings> for v1::TopicConfig {
    fn from(settings: TopicSettings) -> Self {
        settings.config
    }
}

impl SettingTable for TopicSettings {
    type Config = v1::TopicConfig;

    const ALL: &'static [Setting<Self>] = SETTINGS;
}

const SETTINGS: &[Setting<TopicSettings>] = &[
    Setting {
        option: "retention-age",
        label: "Retention age",
        summary: "Retain settled messages up to this age, such as 7d, or none",
        details: "",
        form: ValueForm::Text("DURATION"),
        initial: "none",
        format: |config| config.retention_ms.map(format_duration_ms),
        parse: |settings, text| Ok(settings.retention_age(or_none(text, parse_duration)?)),
    },
    Setting {
        option: "retention-bytes",
        label: "Retention size",
        summary: "Retain settled messages up to this size, such as 10GB, or none",
        details: "The size applies to each shard. A settled message is deleted when it exceeds either retention \
                  limit. Without any limit, settled messages are not retained.",
        form: ValueForm::Text("SIZE"),
        initial: "none",
        format: |config| config.retention_bytes.map(format_size),
        parse: |settings, text| Ok(settings.retention_bytes(or_none(text, parse_size)?)),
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
        option: "alternate-topic",
        label: "Alternate topic",
        summary: "Existing topic for messages that match no binding, or none",
        details: "",
        form: ValueForm::Text("TOPIC"),
        initial: "none",
        format: |config| Some(config.alternate_topic.clone()).filter(|topic| !topic.is_empty()),
        parse: |settings, text| Ok(settings.alternate_topic(or_none(text, Ok)?)),
    },
    Setting {
        option: "message-id-window",
        label: "Message ID window",
        summary: "Detect duplicates by message id for this long, or none",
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
        option: "compact",
        label: "Compacted",
        summary: "Keep the newest message of each key, however old",
        details: "An empty message deletes its key.",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.compacted.to_string()),
        parse: |settings, text| Ok(settings.compacted(parse_value(text)?)),
    },
    Setting {
        option: "delete-when-unused",
        label: "Delete when unused",
        summary: "Delete the topic when its last binding is removed",
        details: "",
        form: ValueForm::Boolean,
        initial: "false",
        format: |config| Some(config.delete_when_unused.to_string()),
        parse: |settings, text| Ok(settings.delete_when_unused(parse_value(text)?)),
    },
];
