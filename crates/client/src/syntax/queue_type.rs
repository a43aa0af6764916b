//! The type of a queue, in RabbitMQ's words.

use quorate_wire::v1;

/// Names the type of a queue, or the use of a queue that the broker has created. A queue without an AMQP type is `classic`.
pub fn format_queue_type(queue: &v1::Queue) -> &'static str {
    let queue_type = queue.config.as_ref().map(v1::QueueConfig::queue_type).unwrap_or_default();

    match (queue_type, queue.health.unwrap_or_default().purpose()) {
        (v1::QueueType::Unspecified | v1::QueueType::Classic, _) => "classic",
        (v1::QueueType::Quorum, _) => "quorum",
        (v1::QueueType::Internal, v1::QueuePurpose::Delay) => "delayed-message",
        (v1::QueueType::Internal, v1::QueuePurpose::StreamReader) => "stream-reader",
        (v1::QueueType::Internal, _) => "direct-reply",
    }
}
