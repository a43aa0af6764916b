//! The frames that carry a message: one content header, then the body in any number of frames (§4.2.6).

use super::frame::{self, Frame, FrameKind};
use bytes::{BufMut, Bytes};
use quorate_types::Parts;
use quorate_types::message::field::{Malformed, Reader};

/// The payload of a content header frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentHeader<'a> {
    /// The class of the method that carries the message.
    pub class: u16,
    /// Total length of the body frames that follow.
    pub body_bytes: u64,
    /// The encoded [`super::Properties`], not yet validated.
    pub properties: &'a [u8],
}

impl<'a> ContentHeader<'a> {
    /// The class `basic`, the only one that has messages.
    pub const BASIC_CLASS: u16 = 60;

    /// Length of the class, an unused field and the body's size.
    const FIXED_BYTES: usize = 12;

    /// Decodes the payload of a content header frame.
    ///
    /// # Errors
    /// The payload is too short.
    pub fn decode(payload: &'a [u8]) -> Result<Self, Malformed> {
        let (fixed, properties) = payload.split_at_checked(Self::FIXED_BYTES).ok_or(Malformed)?;
        let mut reader = Reader::new(fixed);

        let class = reader.read()?;
        let _weight: u16 = reader.read()?;
        let body_bytes = reader.read()?;

        Ok(Self { class, body_bytes, properties })
    }
}

/// Appends the content header and the body frames of a message. `properties` are encoded [`super::Properties`].
///
/// Body frames are at most `frame_max` bytes long, which must exceed [`Frame::OVERHEAD_BYTES`]. Large ones share the
/// memory of `body`.
pub fn encode_content(channel: u16, properties: &[u8], body: &Bytes, frame_max: usize, output: &mut Parts) {
    frame::encode_with(FrameKind::Header, channel, output.inline(), |buffer| {
        buffer.put_u16(ContentHeader::BASIC_CLASS);
        buffer.put_u16(0);
        buffer.put_u64(body.len() as u64);
        buffer.put_slice(properties);
    });

    for chunk in body.chunks(frame_max - Frame::OVERHEAD_BYTES) {
        output.inline().put_slice(&frame::header(FrameKind::Body, channel, chunk.len()));
        if chunk.len() < Parts::SHARED_BYTES_MIN {
            output.inline().put_slice(chunk);
        } else {
            output.put(&body.slice_ref(chunk));
        }
        frame::encode_end(output.inline());
    }
}
