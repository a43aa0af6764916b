//! The rules by which an exchange derives the options of a message from its properties.

use super::arguments::Arguments;
use super::exchange::{DEDUPLICATION_TYPE, DELAYED_TYPE, KEY_FROM_ROUTING_KEY, type_name};
use crate::exception::Exception;
use quorate_machine::{Annotations, TopicConfig};

/// How the messages that clients publish to an exchange get their delay, key and ID. Messages from another exchange keep
/// the options that they have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRules {
    /// Whether the header `x-delay` delays a message.
    pub has_delays: bool,
    /// Whether a message without the header `x-key` has its routing key as its key.
    pub has_routing_key_as_key: bool,
    /// Where the ID of a message is.
    pub deduplication: Deduplication,
}

/// The source of the IDs by which an exchange recognizes duplicates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deduplication {
    /// Messages have no ID. Frameworks reuse `message_id` for their retries, so this is the default.
    #[default]
    Off,
    /// The header `x-deduplication-header`, as in RabbitMQ's plugin.
    ByHeader,
    /// That header, or else the property `message_id`.
    ByHeaderOrMessageId,
}

impl PublishRules {
    /// Checks that an exchange with these rules can receive messages from another exchange.
    ///
    /// # Errors
    /// 406 if it delays messages. The delay is read when a message is published, so the exchange would deliver at once.
    pub fn check_can_be_bound(self) -> Result<(), Exception> {
        if self.has_delays {
            return Err(Exception::unsupported(
                "a binding from an exchange to an x-delayed-message exchange",
            ));
        }

        Ok(())
    }

    /// The rules of the exchange whose topic has these settings and annotations.
    pub fn of(config: &TopicConfig, annotations: &Annotations) -> Self {
        let type_name = type_name(annotations);
        let arguments = Arguments::in_effect(annotations);

        let deduplication = match config.message_id_window {
            None => Deduplication::Off,
            Some(_) if type_name == DEDUPLICATION_TYPE => Deduplication::ByHeader,
            Some(_) => Deduplication::ByHeaderOrMessageId,
        };

        Self {
            has_delays: type_name == DELAYED_TYPE,
            has_routing_key_as_key: arguments.get(KEY_FROM_ROUTING_KEY).is_some_and(|value| *value == true),
            deduplication,
        }
    }
}
