//! One row per topic. Its blocks (the locations of its messages in the log) and bindings have rows of their own.

use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::config::TopicConfig;
use crate::shard::{MessageIds, SweepCursor, Topic};
use quorate_types::{TopicId, TopicName};
use serde::{Deserialize, Serialize};

/// The stored fields of a [`Topic`], which documents them.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TopicRow {
    name: TopicName,
    config: TopicConfig,
    next_offset: u64,
    appended_bytes: u64,
    unrouted: u64,
    sweep: Option<SweepCursor>,
    /// The number of the next message id, and the lowest number that is still valid.
    message_ids: (u64, u64),
}

pub(crate) fn encode(topic: &Topic) -> Vec<u8> {
    encode_row(&TopicRow {
        name: topic.name.clone(),
        config: topic.config.clone(),
        next_offset: topic.next_offset,
        appended_bytes: topic.appended_bytes,
        unrouted: topic.unrouted,
        sweep: topic.sweep,
        message_ids: topic.message_ids.numbers(),
    })
}

pub(crate) fn decode(id: TopicId, bytes: &[u8]) -> Result<Topic, DecodeError> {
    let row: TopicRow = decode_row(bytes)?;
    let (next_id, first_id) = row.message_ids;
    check_counters(&[row.next_offset, row.appended_bytes, row.unrouted, next_id, first_id])?;
    Ok(Topic {
        next_offset: row.next_offset,
        appended_bytes: row.appended_bytes,
        unrouted: row.unrouted,
        sweep: row.sweep,
        message_ids: MessageIds::with_numbers(row.message_ids),
        ..Topic::new(id, row.name, row.config)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::SubscriptionId;

    #[test]
    fn round_trip() {
        let config = TopicConfig {
            retention_bytes: Some(9),
            alternate_topic: TopicName::parse("rest").ok(),
            ..TopicConfig::default()
        };
        let mut topic = Topic::new(TopicId::new(4), TopicName::parse("orders").unwrap(), config);
        (topic.next_offset, topic.appended_bytes, topic.unrouted) = (1 << 40, 2, 3);
        topic.message_ids = MessageIds::with_numbers((1 << 41, 9));
        for sweep in [None, Some(SweepCursor { subscription: SubscriptionId::new(2), position: 77 })] {
            topic.sweep = sweep;
            assert_eq!(decode(topic.id, &encode(&topic)), Ok(topic.clone()));
        }
    }
}
