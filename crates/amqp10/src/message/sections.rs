//! Splits an encoded message into its sections (§3.2).

use crate::codec::{Header, Malformed, Properties, Reader, Section, Value};

/// The sections of which a body consists.
const BODY_SECTIONS: [Section; 3] = [Section::Data, Section::Sequence, Section::Value];

/// The sections of a message, of which all but the body are validated.
#[derive(Debug)]
pub(crate) struct Sections<'a> {
    pub(crate) header: Header<'a>,
    /// A map, or null.
    pub(crate) annotations: Value<'a>,
    pub(crate) properties: Properties<'a>,
    /// A map, or null.
    pub(crate) application_properties: Value<'a>,
    /// The encoded message annotations.
    pub(super) encoded_annotations: &'a [u8],
    /// The encoded properties and application properties.
    pub(super) encoded_properties: &'a [u8],
    /// The rest of the message, which should be the body and the footer.
    pub(crate) body: &'a [u8],
}

impl<'a> Sections<'a> {
    /// Reads the sections that precede the body. A repeated or misplaced section becomes a part of [`Self::body`], which is then invalid.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let header = read_section(&mut reader, Section::Header, Header::read_fields)?;
        read_map(&mut reader, Section::DeliveryAnnotations)?;

        let start = reader;
        let annotations = read_map(&mut reader, Section::MessageAnnotations)?;
        let encoded_annotations = between(start, reader);

        let start = reader;
        Ok(Self {
            header,
            annotations,
            properties: read_section(&mut reader, Section::Properties, Properties::read_fields)?,
            application_properties: read_map(&mut reader, Section::ApplicationProperties)?,
            encoded_annotations,
            encoded_properties: between(start, reader),
            body: reader.rest(),
        })
    }

    /// The property `user-id`. Fails if it is neither binary nor a string, because a consumer may still take it for a name.
    pub(super) fn user_id(&self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.properties.user_id {
            // Qpid Proton sends an empty name if the application has set none.
            Value::Null | Value::Binary([]) => Ok(None),
            Value::Binary(name) | Value::String(name) => Ok(Some(name)),
            _ => Err(Malformed),
        }
    }
}

/// The way in which a body is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyKind {
    /// The body consists of data sections, whose contents are the payload.
    Data,
    /// The payload has the encoded body and footer.
    Encoded,
}

impl BodyKind {
    /// Validates a body with an optional footer. No other section may follow, because a consumer would trust its `user-id`.
    pub(super) fn of(body: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(body);
        let mut kind = None;

        while let Some(section) = BODY_SECTIONS.into_iter().find(|section| section.enter(&mut reader)) {
            let content = reader.read_content()?;
            let is_data = section == Section::Data && matches!(content, Value::Binary(_));

            kind = Some(if is_data { kind.unwrap_or(Self::Data) } else { Self::Encoded });
        }

        check_footer(reader)?;
        kind.ok_or(Malformed)
    }
}

/// Checks that the rest of a message is empty or a footer.
pub(super) fn check_footer(mut reader: Reader<'_>) -> Result<(), Malformed> {
    read_map(&mut reader, Section::Footer)?;

    if reader.rest().is_empty() { Ok(()) } else { Err(Malformed) }
}

/// The bytes that a reader has read since it was at `start`.
pub(super) fn between<'a>(start: Reader<'a>, end: Reader<'a>) -> &'a [u8] {
    &start.rest()[..start.rest().len() - end.rest().len()]
}

/// Reads the next section if it is of this kind. Returns the default otherwise.
#[inline]
fn read_section<'a, T: Default>(
    reader: &mut Reader<'a>,
    kind: Section,
    read_content: impl FnOnce(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    if kind.enter(reader) { read_content(reader) } else { Ok(T::default()) }
}

/// Like [`read_section`], for a map. Its default is null.
#[inline]
fn read_map<'a>(reader: &mut Reader<'a>, kind: Section) -> Result<Value<'a>, Malformed> {
    read_section(reader, kind, |reader| match reader.read_content()? {
        map @ (Value::Map(_) | Value::Null) => Ok(map),
        _ => Err(Malformed),
    })
}
