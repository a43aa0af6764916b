//! Validated names of virtual hosts, topics, queues, producers and roles.

use crate::text;
use smol_str::SmolStr;
use thiserror::Error;

/// Why a name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is empty.
    #[error("a {kind} name must not be empty")]
    Empty {
        /// The kind of object, such as "topic".
        kind: &'static str,
    },
    /// The name is longer than the limit.
    #[error("the {kind} name is {bytes} bytes long; the limit is {bytes_max}: choose a shorter one")]
    TooLong {
        /// The kind of object, such as "topic".
        kind: &'static str,
        /// Length of the name in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The name of a virtual host, topic or queue contains a control character.
    #[error("the {kind} name {name:?} contains a control character: use printable text")]
    ControlCharacter {
        /// The kind of object, such as "topic".
        kind: &'static str,
        /// The invalid name.
        name: String,
    },
    /// The name of a virtual host is [`VhostName::EVERY`].
    #[error(
        "a virtual host cannot be named \"*\", which means all virtual hosts in a grant: choose another name"
    )]
    EveryVhost,
    /// The name of a producer or role contains a character that is not allowed.
    #[error(
        "the {kind} name {name:?} contains {character:?}; use letters, digits, '.', '_' and '-', and do not start with '.' or '-'"
    )]
    Character {
        /// The kind of object, such as "topic".
        kind: &'static str,
        /// The invalid name.
        name: String,
        /// The first invalid character.
        character: char,
    },
}

/// The maximum length of a name in bytes. It is that of AMQP's short string, and fits into one length byte.
pub const NAME_BYTES_MAX: usize = 255;

/// Stands in a response for the name of a topic or queue for which the caller has no permission.
pub const HIDDEN_NAME: &str = "(hidden)";

/// The topic of AMQP's default exchange.
pub const DEFAULT_EXCHANGE: &str = "amq.default";

/// The pseudo-queue of direct reply-to (<https://www.rabbitmq.com/docs/direct-reply-to>). Each of its consumers gets its own queue.
pub const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The start of the name of a stream's topic.
pub const STREAM_PREFIX: &str = "amq.stream.";

/// The start of the name of the queue that holds the delayed messages of a topic.
pub const DELAY_PREFIX: &str = "amq.delayed.";

fn check_length(kind: &'static str, name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { kind });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(NameError::TooLong { kind, bytes: name.len(), bytes_max: NAME_BYTES_MAX });
    }
    Ok(())
}

/// Accepts any text without control characters. AMQP applications use names such as `celery@host.celery.pidbox`.
fn check_text(kind: &'static str, name: &str) -> Result<(), NameError> {
    check_length(kind, name)?;

    if name.chars().any(char::is_control) {
        return Err(NameError::ControlCharacter { kind, name: name.to_owned() });
    }
    Ok(())
}

fn check_vhost(kind: &'static str, name: &str) -> Result<(), NameError> {
    if name == VhostName::EVERY {
        return Err(NameError::EveryVhost);
    }
    check_text(kind, name)
}

/// Accepts only characters that need no quoting in a shell or in a comma-separated list.
fn check_identifier(kind: &'static str, name: &str) -> Result<(), NameError> {
    check_length(kind, name)?;

    let allowed =
        |i: usize, c: char| c.is_ascii_alphanumeric() || c == '_' || (i > 0 && (c == '.' || c == '-'));
    match name.chars().enumerate().find(|&(i, c)| !allowed(i, c)) {
        Some((_, character)) => Err(NameError::Character { kind, name: name.to_owned(), character }),
        None => Ok(()),
    }
}

macro_rules! names {
    ($($(#[$meta:meta])* $name:ident = $check:ident($kind:literal),)*) => {$(
        $(#[$meta])*
        ///
        /// Has 1 to [`NAME_BYTES_MAX`] bytes. Cheap to clone.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(SmolStr);

        impl $name {
            /// Checks and wraps a name.
            ///
            /// # Errors
            /// [`NameError`] if the name is empty, too long, or contains an invalid character.
            pub fn parse(name: &str) -> Result<Self, NameError> {
                Self::check(name)?;
                Ok(Self(name.into()))
            }

            /// Validates a name without copying it.
            ///
            /// # Errors
            /// As [`Self::parse`].
            pub fn check(name: &str) -> Result<(), NameError> {
                $check($kind, name)
            }
        }

        // Implements `as_str` and the string traits. Deserialization validates the name too.
        text::checked!($name, NameError);
    )*};
}

names! {
    /// The name of a virtual host: a tenant's set of topics and queues.
    ///
    /// Any text without control characters, except `*`.
    VhostName = check_vhost("virtual host"),
    /// The name of a topic: a message log in a virtual host (an AMQP exchange).
    ///
    /// Any text without control characters.
    TopicName = check_text("topic"),
    /// The name of a queue: durable delivery state that consumers share.
    ///
    /// Any text without control characters.
    QueueName = check_text("queue"),
    /// The name of a producer: a publisher whose sequence numbers survive its restarts.
    ///
    /// ASCII letters, digits, `.`, `_` and `-`. Must not start with `.` or `-`.
    ProducerName = check_identifier("producer"),
    /// The name of a role: a set of permissions that can be given to users.
    ///
    /// ASCII letters, digits, `.`, `_` and `-`. Must not start with `.` or `-`.
    RoleName = check_identifier("role"),
}

impl RoleName {
    /// The built-in role that has all permissions.
    pub const ADMIN: &'static str = "admin";
}

impl VhostName {
    /// The built-in virtual host, used when a request names none.
    pub const DEFAULT: &'static str = "/";

    /// The text that stands for all virtual hosts in a grant. It is not a valid name.
    pub const EVERY: &'static str = "*";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_refused_with_the_cause() {
        assert_eq!(TopicName::parse(""), Err(NameError::Empty { kind: "topic" }));
        assert!(matches!(TopicName::parse("a\nb"), Err(NameError::ControlCharacter { .. })));
        assert!(matches!(TopicName::parse(&"é".repeat(128)), Err(NameError::TooLong { bytes: 256, .. })));
        assert!(matches!(RoleName::parse("a b"), Err(NameError::Character { character: ' ', .. })));
        assert!(matches!(ProducerName::parse(".a"), Err(NameError::Character { character: '.', .. })));
        assert_eq!(VhostName::parse("*"), Err(NameError::EveryVhost));
    }

    #[test]
    fn names_of_amqp_applications_are_valid() {
        for name in ["celery@host.celery.pidbox", "Shop.Events:OrderPaid", "/a b", "-ü", &"x".repeat(255)] {
            assert_eq!(TopicName::check(name), Ok(()));
            assert_eq!(QueueName::check(name), Ok(()));
            assert_eq!(VhostName::check(name), Ok(()));
            // Dead letters and the default exchange use the name of a queue as a routing key.
            assert_eq!(crate::RoutingKey::check(name), Ok(()));
        }
    }
}
