//! The text with which a consumer explains a nack or a reject.

use crate::text;
use std::sync::Arc;
use thiserror::Error;

/// Why a consumer could not process a message, in its own words: 1 to 256 bytes without control characters. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FailureText(Arc<str>);

/// The text is not a valid [`FailureText`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a failure text must have 1 to {} bytes without control characters", FailureText::BYTES_MAX)]
pub struct FailureTextError;

impl FailureText {
    /// Enough for an error message. Every replica keeps the text of each dead letter in memory.
    pub const BYTES_MAX: usize = 256;

    /// Cuts any text to [`Self::BYTES_MAX`], and replaces its control characters with spaces. `None` if it is blank.
    ///
    /// Applications pass on the messages of arbitrary errors, and a settlement must not fail because of its text.
    pub fn sanitize(text: &str) -> Option<Self> {
        let text = text.trim_start();
        let text = text[..text.floor_char_boundary(Self::BYTES_MAX)].replace(char::is_control, " ");

        Self::parse(text.trim()).ok()
    }

    /// Validates a text without changing it.
    ///
    /// # Errors
    /// If the text is empty, is too long, or has a control character.
    pub fn parse(text: &str) -> Result<Self, FailureTextError> {
        if text.is_empty() || text.len() > Self::BYTES_MAX || text.contains(char::is_control) {
            return Err(FailureTextError);
        }

        Ok(Self(text.into()))
    }
}

text::checked!(FailureText, FailureTextError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_one_short_line() {
        assert_eq!(FailureText::sanitize("\nno\x1b[2Jstock\n").unwrap().as_str(), "no [2Jstock");
        assert_eq!(FailureText::sanitize(&"€".repeat(1_000)).unwrap().as_str(), "€".repeat(85));
        assert_eq!(FailureText::sanitize(" \0 "), None);
    }

    #[test]
    fn stored_text_must_already_be_valid() {
        for text in ["", "a\nb", &"x".repeat(FailureText::BYTES_MAX + 1)] {
            assert_eq!(FailureText::parse(text), Err(FailureTextError));
        }
    }
}
