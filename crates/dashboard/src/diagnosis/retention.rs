//! Puts the retention of a topic into words.

use crate::view::{Count, format_duration};
use quorate_topology::TopicConfig;

/// Says which settled messages a topic keeps. The text follows the topic's name.
pub(crate) fn describe_retention(config: &TopicConfig) -> String {
    let size_max = config.retention_bytes.filter(|bytes| *bytes < u64::MAX);

    match (config.retention_age.map(format_duration), size_max.map(u64::size)) {
        (Some(age), Some(size)) => format!("retains messages for {age}, up to {size}"),
        (Some(age), None) => format!("retains messages for {age}"),
        (None, Some(size)) => format!("retains the newest {size} of messages"),
        (None, None) if config.retention_bytes.is_some() => "retains all messages".to_owned(),
        (None, None) if config.compacted => "retains only the newest message of each key".to_owned(),
        (None, None) => "keeps a message only until its queues have settled it".to_owned(),
    }
}
