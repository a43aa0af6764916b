//! [`TopicPath`]: the address of an MQTT message, and its translation to a routing key.

use crate::{NAME_BYTES_MAX, RoutingKey, text};
use smol_str::SmolStr;
use thiserror::Error;

/// Why a client ID, a topic name or a topic filter is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MqttNameError {
    /// The text is empty.
    #[error("it is empty")]
    Empty,
    /// The text is longer than the limit.
    #[error("it is longer than {bytes_max} bytes")]
    TooLong {
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The text has a control character.
    #[error("it contains a control character")]
    ControlCharacter,
    /// A name has a wildcard, or a filter has one in the wrong place.
    #[error("only a filter may contain '+' and '#', as whole levels, and '#' only as the last one")]
    Wildcard,
    /// A shared subscription lacks its group or its filter, or the group has a wildcard.
    #[error("a shared subscription must have the form $share/GROUP/FILTER")]
    ShareName,
}

/// A topic name of MQTT (§4.7): levels that are separated by `/`. It has the limits of a [`RoutingKey`], and is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPath(SmolStr);

text::checked!(TopicPath, MqttNameError);

impl TopicPath {
    /// Checks and wraps a topic name.
    ///
    /// # Errors
    /// [`MqttNameError`] if it is empty or too long, or has a wildcard or a control character.
    pub fn parse(text: &str) -> Result<Self, MqttNameError> {
        check_text(text, NAME_BYTES_MAX)?;

        if text.contains(['+', '#']) { Err(MqttNameError::Wildcard) } else { Ok(Self(text.into())) }
    }

    /// The name that a routing key stands for. `None` if that would be no valid name.
    pub fn of_routing_key(routing_key: &str) -> Option<Self> {
        Self::parse(&swap_separators(routing_key)).ok()
    }

    /// The routing key in [`super::TOPIC`]. `/` and `.` are swapped, so that no two names have the same routing key.
    pub fn routing_key(&self) -> RoutingKey {
        to_routing_key(self.as_str())
    }
}

/// Whether a receiver may close its connection for this character (MQTT 5 §1.5.4), as libmosquitto does.
pub fn is_disallowed(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{FDD0}'..='\u{FDEF}')
        || u32::from(character) & 0xFFFE == 0xFFFE
}

pub(super) fn check_text(text: &str, bytes_max: usize) -> Result<(), MqttNameError> {
    if text.is_empty() {
        Err(MqttNameError::Empty)
    } else if text.len() > bytes_max {
        Err(MqttNameError::TooLong { bytes_max })
    } else if text.contains(is_disallowed) {
        Err(MqttNameError::ControlCharacter)
    } else {
        Ok(())
    }
}

/// `text` must have passed [`check_text`].
pub(super) fn to_routing_key(text: &str) -> RoutingKey {
    let routing_key = RoutingKey::parse(&swap_separators(text));

    debug_assert!(routing_key.is_ok(), "names and filters have the limits of routing keys");
    routing_key.unwrap_or_default()
}

fn swap_separators(text: &str) -> String {
    let swapped = text.chars().map(|character| match character {
        '/' => '.',
        '.' => '/',
        other => other,
    });

    swapped.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_with_dots_survives_the_translation() {
        let name = TopicPath::parse("spBv1.0/Küche/").unwrap();

        assert_eq!(name.routing_key().as_str(), "spBv1/0.Küche.");
        assert_eq!(TopicPath::of_routing_key("spBv1/0.Küche."), Some(name));
    }

    #[test]
    fn routing_key_that_is_empty_or_has_a_wildcard_is_no_name() {
        for routing_key in ["", "a.+", "a#"] {
            assert_eq!(TopicPath::of_routing_key(routing_key), None, "{routing_key}");
        }
    }
}
