//! [`TopicContents`]: the messages that are deleted with a topic.

use quorate_wire::v1;

/// The messages that a topic keeps for itself. Messages that wait in queues outlive the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicContents {
    /// Number of messages that can be read or replayed.
    pub retained: u64,
    /// Number of messages that a delayed exchange has not routed yet.
    pub delayed: u64,
}

impl TopicContents {
    /// Reads the description of a topic.
    #[must_use]
    pub fn of(details: &v1::DescribeTopicResponse) -> Self {
        // Without retention, a topic stores only the messages that its queues need.
        let retaining = details.topic.as_ref().filter(|topic| {
            let config = topic.config();
            config.has_retention() || config.compacted
        });

        Self { retained: retaining.map_or(0, |topic| topic.messages), delayed: details.delayed_messages }
    }
}
