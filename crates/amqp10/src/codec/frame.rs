//! Protocol headers (§2.2) and frames (§2.3).

use super::definitions::Performative;
use super::writer::to_size;
use bytes::{BufMut, BytesMut};
use thiserror::Error;

/// The first bytes of a client, which ask for a login.
pub const SASL_HEADER: &[u8; 8] = b"AMQP\x03\x01\x00\x00";

/// The first bytes of both sides after the login.
pub const AMQP_HEADER: &[u8; 8] = b"AMQP\x00\x01\x00\x00";

/// The size of the frame, the offset of its body, its type and its channel.
const HEADER_BYTES: usize = 8;

/// The offset of a body that directly follows the header, in words of four bytes.
const BODY_OFFSET: u8 = 2;

/// One complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The channel of the frame's session.
    pub channel: u16,
    /// A [`Performative`] and its payload. Empty in a heartbeat.
    pub body: &'a [u8],
    /// The whole frame, including its header.
    pub encoded: &'a [u8],
}

/// Why bytes are not a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The frame exceeds the negotiated size.
    #[error("frame size ({size} bytes) > maximum frame size ({size_max} bytes)")]
    TooLarge {
        /// The size that the header declares.
        size: usize,
        /// The limit.
        size_max: usize,
    },
    /// The type is unknown, or the body would begin outside the frame.
    #[error("the header of the frame is malformed")]
    Malformed,
}

impl<'a> Frame<'a> {
    /// A frame without a body, which only shows that its sender is alive.
    pub const HEARTBEAT: &'static [u8] = &[0, 0, 0, 8, BODY_OFFSET, 0, 0, 0];

    /// Decodes the first frame of `input`. Returns `None` if it is incomplete.
    ///
    /// # Errors
    /// The header is invalid. Eight bytes are enough to find that out.
    pub fn decode(input: &'a [u8], size_max: usize) -> Result<Option<Self>, FrameError> {
        let Some(&[ref size @ .., offset, kind, high, low]) = input.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let size = u32::from_be_bytes(*size) as usize;
        let body_start = 4 * usize::from(offset);

        if size > size_max {
            return Err(FrameError::TooLarge { size, size_max });
        }
        if kind > 1 || !(HEADER_BYTES..=size).contains(&body_start) {
            return Err(FrameError::Malformed);
        }

        let channel = u16::from_be_bytes([high, low]);
        Ok(input.get(..size).map(|encoded| Self { channel, body: &encoded[body_start..], encoded }))
    }

    /// Appends a frame. The caller must then append `payload_bytes` bytes, which only a transfer may have.
    pub fn encode(channel: u16, performative: Performative<'_>, payload_bytes: usize, bytes: &mut BytesMut) {
        let is_sasl = matches!(
            performative,
            Performative::SaslMechanisms(_) | Performative::SaslInit(_) | Performative::SaslOutcome(_)
        );
        let start = bytes.len();

        bytes.put_slice(&[0, 0, 0, 0, BODY_OFFSET, is_sasl.into()]);
        bytes.put_u16(channel);
        performative.write(bytes);

        let mut frame = &mut bytes[start..];
        frame.put_u32(to_size(frame.len() + payload_bytes));
    }
}
