//! The text by which a trace names a publisher or a consumer.

use crate::text;
use smol_str::SmolStr;
use thiserror::Error;

/// The name that a client has given itself, or else its user and address. Empty if the client is unknown. Cheap to clone.
///
/// A client chooses its own name, so a label proves nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientLabel(SmolStr);

/// The text is not a valid [`ClientLabel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the label of a client can have at most {} bytes", ClientLabel::BYTES_MAX)]
pub struct ClientLabelError;

impl ClientLabel {
    /// As long as the longest name of a client.
    pub const BYTES_MAX: usize = 255;

    /// Cuts any text to [`Self::BYTES_MAX`].
    pub fn new(text: &str) -> Self {
        Self(text[..text.floor_char_boundary(Self::BYTES_MAX)].into())
    }

    /// Validates a text without changing it.
    ///
    /// # Errors
    /// If the text is too long.
    pub fn parse(text: &str) -> Result<Self, ClientLabelError> {
        if text.len() > Self::BYTES_MAX { Err(ClientLabelError) } else { Ok(Self(text.into())) }
    }
}

text::checked!(ClientLabel, ClientLabelError);
