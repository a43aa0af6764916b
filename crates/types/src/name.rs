//! Validated names of namespaces, topics, subscriptions, marks, producers and roles.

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
    /// The name contains a character that is not allowed.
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

/// Long enough for a UUID with prefixes, short enough for file names, metric labels and log lines.
const NAME_BYTES_MAX: usize = 200;

fn check(kind: &'static str, name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { kind });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(NameError::TooLong { kind, bytes: name.len(), bytes_max: NAME_BYTES_MAX });
    }
    let allowed =
        |i: usize, c: char| c.is_ascii_alphanumeric() || c == '_' || (i > 0 && (c == '.' || c == '-'));
    match name.chars().enumerate().find(|&(i, c)| !allowed(i, c)) {
        Some((_, character)) => Err(NameError::Character { kind, name: name.to_owned(), character }),
        None => Ok(()),
    }
}

macro_rules! names {
    ($($(#[$meta:meta])* $name:ident = $kind:literal,)*) => {$(
        $(#[$meta])*
        ///
        /// 1 to 200 ASCII letters, digits, `.`, `_` and `-`. Must not start with `.` or `-`. Cheap to clone.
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
                check($kind, name)
            }
        }

        // Implements `as_str` and the string traits. Deserialization validates the name too.
        text::checked!($name, NameError);
    )*};
}

names! {
    /// The name of a namespace: a tenant's set of topics and subscriptions (an AMQP virtual host).
    NamespaceName = "namespace",
    /// The name of a topic: a message log in a namespace (an AMQP exchange).
    TopicName = "topic",
    /// The name of a subscription: durable delivery state that consumers share (an AMQP queue).
    SubscriptionName = "subscription",
    /// The name of a mark: a saved point in a subscription, to which a user can seek later.
    MarkName = "mark",
    /// The name of a producer: a publisher whose sequence numbers survive its restarts.
    ProducerName = "producer",
    /// The name of a role: a set of permissions that can be given to users.
    RoleName = "role",
}

impl RoleName {
    /// The built-in role that has all permissions.
    pub const ADMIN: &'static str = "admin";
}

impl NamespaceName {
    /// The built-in namespace, used when a request names none.
    pub const DEFAULT: &'static str = "default";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_refused_with_the_cause() {
        assert_eq!(TopicName::parse(""), Err(NameError::Empty { kind: "topic" }));
        assert!(matches!(TopicName::parse("a b"), Err(NameError::Character { character: ' ', .. })));
        assert!(matches!(TopicName::parse(".a"), Err(NameError::Character { character: '.', .. })));
        assert!(matches!(TopicName::parse("a/b"), Err(NameError::Character { character: '/', .. })));
        assert!(matches!(TopicName::parse(&"x".repeat(201)), Err(NameError::TooLong { bytes: 201, .. })));
        assert_eq!(TopicName::parse("amq.topic").map(|n| n.to_string()), Ok("amq.topic".to_owned()));
    }
}
