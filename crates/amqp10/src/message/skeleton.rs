//! Separates the payload of a message from its other bytes, and joins them again.

use super::sections::{BodyKind, Sections, between, check_footer};
use crate::codec::{Malformed, Reader, Section};
use bytes::{Bytes, BytesMut};
use quorate_amqp::SKELETON_FORMAT;
use std::borrow::Cow;

/// The two parts of a published message that are stored as they arrived.
pub(super) struct Split<'a> {
    pub(super) skeleton: Vec<u8>,
    pub(super) payload: Cow<'a, [u8]>,
    pub(super) kind: BodyKind,
}

/// Validates the body, and takes the payload out of it. The skeleton keeps the descriptor and the length of each data section.
pub(super) fn split<'a>(sections: &Sections<'a>) -> Result<Split<'a>, Malformed> {
    /// Room for the version, and for the start of one data section.
    const SPARE_BYTES: usize = 16;

    let kind = BodyKind::of(sections.body)?;
    let mut skeleton = Vec::with_capacity(
        sections.encoded_annotations.len() + sections.encoded_properties.len() + SPARE_BYTES,
    );
    skeleton.push(SKELETON_FORMAT);
    skeleton.extend_from_slice(sections.encoded_annotations);
    skeleton.extend_from_slice(sections.encoded_properties);

    if kind == BodyKind::Encoded {
        return Ok(Split { skeleton, payload: sections.body.into(), kind });
    }

    let mut payload = Cow::Borrowed(&[][..]);
    let mut reader = Reader::new(sections.body);
    while let Some(DataStart { encoded, length }) = DataStart::read(&mut reader)? {
        let (content, rest) = reader.rest().split_at_checked(length).ok_or(Malformed)?;
        reader = Reader::new(rest);

        skeleton.extend_from_slice(encoded);
        if payload.is_empty() {
            payload = content.into();
        } else {
            payload.to_mut().extend_from_slice(content);
        }
    }

    skeleton.extend_from_slice(reader.rest());
    Ok(Split { skeleton, payload, kind })
}

/// A stored skeleton that fits its message.
pub(super) struct Skeleton<'a>(pub(super) Sections<'a>);

impl<'a> Skeleton<'a> {
    /// Returns `None` unless the skeleton and the payload form a valid message whose `user-id` is `user_id`.
    ///
    /// Every protocol checks the property `user_id` of AMQP 0-9-1, but the channel of a link can store any skeleton.
    pub(super) fn parse(stored: &'a [u8], payload: &[u8], user_id: Option<&[u8]>) -> Option<Self> {
        let sections = Sections::parse(stored.strip_prefix(&[SKELETON_FORMAT])?).ok()?;
        let is_valid = if sections.body.is_empty() {
            BodyKind::of(payload).is_ok()
        } else {
            data_bytes(sections.body) == Ok(payload.len())
        };

        (is_valid && sections.user_id() == Ok(user_id)).then_some(Self(sections))
    }

    /// Appends the bare message up to its last piece of payload. Returns that piece, which is not copied, and the footer.
    pub(super) fn join(&self, mut payload: Bytes, head: &mut BytesMut) -> [Bytes; 2] {
        head.extend_from_slice(self.0.encoded_properties);

        let mut reader = Reader::new(self.0.body);
        let mut previous_length = 0;
        while let Ok(Some(DataStart { encoded, length })) = DataStart::read(&mut reader) {
            head.extend_from_slice(&payload.split_to(previous_length));
            head.extend_from_slice(encoded);
            previous_length = length;
        }

        [payload, Bytes::copy_from_slice(reader.rest())]
    }
}

/// The bytes of a data section that precede its content.
struct DataStart<'a> {
    encoded: &'a [u8],
    /// The length of the content.
    length: usize,
}

impl<'a> DataStart<'a> {
    /// Returns `None` unless a data section follows.
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, Malformed> {
        let start = *reader;
        if !Section::Data.enter(reader) {
            return Ok(None);
        }

        let length = reader.read_binary_length()?;
        Ok(Some(Self { encoded: between(start, *reader), length }))
    }
}

/// Validates the body of a skeleton, and returns the size of the payload that it lacks.
fn data_bytes(body: &[u8]) -> Result<usize, Malformed> {
    let mut reader = Reader::new(body);
    let mut bytes = DataStart::read(&mut reader)?.ok_or(Malformed)?.length;

    while let Some(start) = DataStart::read(&mut reader)? {
        bytes = bytes.saturating_add(start.length);
    }
    check_footer(reader).map(|()| bytes)
}
