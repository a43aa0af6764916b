//! The error of the decoder.

use super::ReasonCode;
use thiserror::Error;

/// A packet breaks the specification. The receiver must close the connection (§4.13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct PacketError {
    /// The code that MQTT 5 sends before it closes the connection.
    pub code: ReasonCode,
    /// The rule that the packet breaks.
    pub text: &'static str,
}

impl PacketError {
    /// The bytes cannot be parsed.
    pub(crate) const fn malformed(text: &'static str) -> Self {
        Self { code: ReasonCode::MALFORMED_PACKET, text }
    }

    /// The packet can be parsed, but is not allowed.
    pub(crate) const fn protocol(text: &'static str) -> Self {
        Self { code: ReasonCode::PROTOCOL_ERROR, text }
    }
}
