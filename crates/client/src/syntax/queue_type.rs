//! The type of a queue, in RabbitMQ's words.

use quorate_types::mqtt::SHARE_PREFIX;
use quorate_wire::v1;

/// Names the type of a queue, or the use of a queue that the broker has created. A queue without an AMQP type is `classic`.
pub fn format_queue_type(queue: &v1::Queue) -> &'static str {
    let queue_type = queue.config.as_ref().map(v1::QueueConfig::queue_type).unwrap_or_default();

    match (queue_type, queue.health.unwrap_or_default().purpose()) {
        (v1::QueueType::Unspecified | v1::QueueType::Classic, _) => "classic",
        (v1::QueueType::Quorum, _) => "quorum",
        (v1::QueueType::Internal, v1::QueuePurpose::Delay) => "delayed-message",
        (v1::QueueType::Internal, v1::QueuePurpose::StreamReader) => "stream-reader",
        (v1::QueueType::Internal, v1::QueuePurpose::Session) => "mqtt-session",
        (v1::QueueType::Internal, _) if queue.name.starts_with(SHARE_PREFIX) => "mqtt-share",
        (v1::QueueType::Internal, _) => "direct-reply",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_queues_are_named_by_their_use() {
        for (name, purpose, expected) in [
            ("mqtt-subscription-hallqos1", v1::QueuePurpose::Session, "mqtt-session"),
            ("mqtt-share-workers/jobs", v1::QueuePurpose::Unspecified, "mqtt-share"),
            ("amq.rabbitmq.reply-to.1", v1::QueuePurpose::Unspecified, "direct-reply"),
        ] {
            let queue = v1::Queue {
                name: name.to_owned(),
                config: Some(v1::QueueConfig {
                    queue_type: v1::QueueType::Internal.into(),
                    ..Default::default()
                }),
                health: Some(v1::QueueHealth { purpose: purpose.into(), ..Default::default() }),
                ..Default::default()
            };

            assert_eq!(format_queue_type(&queue), expected);
        }
    }
}
