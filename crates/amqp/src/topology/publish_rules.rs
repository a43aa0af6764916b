//! The rules by which an exchange derives the options of a message from its properties.

use super::arguments::Arguments;
use super::exchange::{DEDUPLICATION_TYPE, KEY_FROM_ROUTING_KEY, type_name};
use quorate_machine::{Annotations, TopicConfig};

/// How the messages that clients publish to an exchange get their delay, key and ID. Messages from another exchange keep
/// the options that they have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRules {
    /// Whether the header `x-delay` delays a message.
    pub has_delays: bool,
    /// Whether a message without the header `x-key` has its routing key as its key.
    pub has_routing_key_as_key: bool,
    /// Whether the property `message_id` is the ID of a message without `x-deduplication-header`. Frameworks reuse that property for
    /// their retries, so an exchange must ask for this.
    pub has_message_id_as_id: bool,
}

impl PublishRules {
    /// The rules of the exchange whose topic has these settings and annotations.
    pub fn of(config: &TopicConfig, annotations: &Annotations) -> Self {
        let type_name = type_name(annotations);
        let arguments = Arguments::in_effect(annotations);

        Self {
            has_delays: config.has_delays,
            has_routing_key_as_key: arguments.get(KEY_FROM_ROUTING_KEY).is_some_and(|value| *value == true),
            has_message_id_as_id: config.message_id_window.is_some() && type_name != DEDUPLICATION_TYPE,
        }
    }
}
