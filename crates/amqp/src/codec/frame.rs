//! Frames (§4.2.3).
//!
//! ```text
//! frame = [kind u8][channel u16][payload length u32][payload][0xCE]
//! ```

use bytes::{BufMut, BytesMut};
use thiserror::Error;

/// The first bytes that a client sends (§4.2.2).
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\x00\x00\x09\x01";

const END_MARKER: u8 = 0xCE;

/// A frame that borrows its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The type of the payload.
    pub kind: FrameKind,
    /// The channel number. Channel 0 is the connection itself.
    pub channel: u16,
    /// The bytes between the frame's header and its end marker.
    pub payload: &'a [u8],
}

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// A [`super::Method`].
    Method = 1,
    /// A [`super::ContentHeader`]. It follows a method that carries a message.
    Header = 2,
    /// A part of a message's body.
    Body = 3,
    /// A sign of life, without a payload.
    Heartbeat = 8,
}

/// Why bytes are not a frame. The texts are RabbitMQ's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The first byte is not a [`FrameKind`].
    #[error("type {kind}, all octets = <<>>: unknown_frame")]
    UnknownKind {
        /// The first byte.
        kind: u8,
    },
    /// The payload is larger than the connection allows.
    #[error("type {kind}, all octets = <<>>: {{frame_too_large,{payload_bytes},{payload_bytes_max}}}")]
    TooLarge {
        /// The first byte.
        kind: u8,
        /// The length that the header announces.
        payload_bytes: usize,
        /// The largest payload of a frame that is within `frame_max`.
        payload_bytes_max: usize,
    },
    /// The byte after the payload is not the end marker.
    #[error("type {kind}, all octets = <<>>: {{invalid_frame_end_marker,{marker}}}")]
    WrongEndMarker {
        /// The first byte.
        kind: u8,
        /// The byte after the payload.
        marker: u8,
    },
}

impl<'a> Frame<'a> {
    /// Length of the header that precedes the payload.
    pub const HEADER_BYTES: usize = 7;

    /// Length of the header and the end marker.
    pub const OVERHEAD_BYTES: usize = Self::HEADER_BYTES + 1;

    /// The heartbeat frame.
    pub const HEARTBEAT: Frame<'static> = Frame { kind: FrameKind::Heartbeat, channel: 0, payload: &[] };

    /// Decodes the frame at the start of `input`. Returns `None` if the frame is incomplete.
    ///
    /// Like RabbitMQ, this accepts a payload of up to `frame_max` bytes, because some clients forget the overhead.
    ///
    /// # Errors
    /// An unknown or oversized frame is reported as soon as `input` contains its header, so callers never buffer it.
    pub fn decode(input: &'a [u8], frame_max: usize) -> Result<Option<Self>, FrameError> {
        let Some((header, rest)) = input.split_first_chunk::<{ Frame::HEADER_BYTES }>() else {
            return Ok(None);
        };
        let [code, channel_high, channel_low, length @ ..] = *header;

        let kind = FrameKind::from_code(code).ok_or(FrameError::UnknownKind { kind: code })?;
        let payload_bytes = u32::from_be_bytes(length) as usize;
        if payload_bytes > frame_max {
            let payload_bytes_max = frame_max.saturating_sub(Self::OVERHEAD_BYTES);
            return Err(FrameError::TooLarge { kind: code, payload_bytes, payload_bytes_max });
        }

        let Some((payload, [marker, ..])) = rest.split_at_checked(payload_bytes) else { return Ok(None) };
        if *marker != END_MARKER {
            return Err(FrameError::WrongEndMarker { kind: code, marker: *marker });
        }

        Ok(Some(Self { kind, channel: u16::from_be_bytes([channel_high, channel_low]), payload }))
    }

    /// Length of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        Self::OVERHEAD_BYTES + self.payload.len()
    }

    /// Appends the frame to `buffer`.
    pub fn encode(&self, buffer: &mut BytesMut) {
        encode_with(self.kind, self.channel, buffer, |buffer| buffer.put_slice(self.payload));
    }
}

impl FrameKind {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Method, Self::Header, Self::Body, Self::Heartbeat].into_iter().find(|kind| *kind as u8 == code)
    }
}

/// Appends a frame whose payload `write_payload` appends.
pub(super) fn encode_with(
    kind: FrameKind,
    channel: u16,
    buffer: &mut BytesMut,
    write_payload: impl FnOnce(&mut BytesMut),
) {
    let start = buffer.len();
    let payload_start = start + Frame::HEADER_BYTES;
    buffer.put_slice(&[0; Frame::HEADER_BYTES]);

    write_payload(buffer);

    let header = header(kind, channel, buffer.len() - payload_start);
    buffer[start..payload_start].copy_from_slice(&header);
    encode_end(buffer);
}

/// The header of a frame. Callers keep payloads far below 4 GiB.
pub(super) fn header(kind: FrameKind, channel: u16, payload_bytes: usize) -> [u8; Frame::HEADER_BYTES] {
    let [channel_high, channel_low] = channel.to_be_bytes();
    let [a, b, c, d] = u32::try_from(payload_bytes).unwrap_or(u32::MAX).to_be_bytes();
    [kind as u8, channel_high, channel_low, a, b, c, d]
}

pub(super) fn encode_end(buffer: &mut BytesMut) {
    buffer.put_u8(END_MARKER);
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &[u8] = b"\x03\x00\x05\x00\x00\x00\x02hi\xCE";

    #[test]
    fn frame_is_decoded_only_when_it_is_complete() {
        for length in 0..BODY.len() {
            assert_eq!(Frame::decode(&BODY[..length], 4096), Ok(None));
        }

        let frame = Frame::decode(BODY, 4096).unwrap().unwrap();
        assert_eq!(frame, Frame { kind: FrameKind::Body, channel: 5, payload: b"hi" });

        let mut encoded = BytesMut::new();
        frame.encode(&mut encoded);
        assert_eq!(encoded, BODY);
    }

    #[test]
    fn oversized_frame_is_refused_by_its_header() {
        let error = Frame::decode(b"\x03\x00\x01\x00\x00\x20\x01", 8192).unwrap_err();
        assert_eq!(error.to_string(), "type 3, all octets = <<>>: {frame_too_large,8193,8184}");

        assert_eq!(Frame::decode(b"\x03\x00\x01\x00\x00\x20\x00", 8192), Ok(None));
    }
}
