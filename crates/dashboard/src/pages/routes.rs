//! Names the places that messages come from and go to, in the words of AMQP.

use crate::view::{Sentence, format_duration};
use crate::visit::Visit;
use quorate_topology::{QueueConfig, stream_name};
use quorate_types::DEFAULT_EXCHANGE;

/// The name under which AMQP clients know a topic. A stream has no prefix.
pub(super) fn topic_label(topic: &str) -> &str {
    stream_name(topic).unwrap_or(topic)
}

/// Where a queue sends its dead letters, such as "the exchange work, with the routing key retry".
fn dead_letter_destination(visit: &Visit, config: &QueueConfig) -> Sentence {
    let topic = config.dead_letter_topic.as_ref().map_or("", |topic| topic.as_str());
    let exchange = Sentence::from("the exchange ").link(topic, visit.link_to("/topic", topic));

    match (topic, config.dead_letter_routing_key.as_ref().map(|key| key.as_str())) {
        (DEFAULT_EXCHANGE, Some(queue)) => {
            Sentence::from("the queue ").link(queue, visit.link_to("/queue", queue))
        }
        (DEFAULT_EXCHANGE, None) => "the queue that the routing key names".into(),
        (_, Some(key)) => exchange.text(", with the routing key ").code(key),
        (_, None) => exchange,
    }
}

/// Says when the messages of a delay queue leave it, and where they go.
pub(super) fn describe_delay(visit: &Visit, config: &QueueConfig) -> Sentence {
    let when = match config.ttl {
        Some(ttl) => format!("After at most {}", format_duration(ttl)),
        None => "When its own delay ends".to_owned(),
    };

    Sentence::from(when + ", each message goes to ").then(dead_letter_destination(visit, config)).text(". ")
}

/// Says what happens to the messages that a queue gives up on.
pub(super) fn describe_dead_letters(visit: &Visit, config: &QueueConfig) -> Sentence {
    if config.dead_letter_topic.is_some() {
        return Sentence::from("sent to ").then(dead_letter_destination(visit, config));
    }
    if !config.keeps_dead_letters() || (config.max_attempts.is_none() && !config.keep_rejected) {
        return "dropped".into();
    }

    let exception = if config.keep_rejected { "" } else { ", but rejected messages are dropped" };
    format!("kept for {}{exception}", format_duration(config.dead_letters.age)).into()
}
