//! Builds and reads messages (§3.2).

use crate::codec::{Field, Header, Malformed, Properties, Reader, Section, Value};
use crate::message::Sections;
use bytes::{Bytes, BytesMut};

/// Room for the sections that precede the body of a simple message.
const HEAD_BYTES: usize = 128;

/// A message whose body is one section.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Message<'a> {
    /// The header.
    pub header: Header<'a>,
    /// The message annotations: a map, or null.
    pub annotations: Value<'a>,
    /// The standard properties.
    pub properties: Properties<'a>,
    /// A map, or null.
    pub application_properties: Value<'a>,
    /// The body.
    pub body: Body<'a>,
}

/// The body of a message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Body<'a> {
    /// A data section.
    Data(&'a [u8]),
    /// A value section.
    Value(Value<'a>),
}

impl<'a> Message<'a> {
    /// A durable message with a data section.
    pub fn new(data: &'a [u8]) -> Self {
        Self {
            header: Header { durable: true, ..Header::default() },
            annotations: Value::Null,
            properties: Properties::default(),
            application_properties: Value::Null,
            body: Body::Data(data),
        }
    }

    /// The content of the data section. Empty if the body is a value.
    pub fn data(&self) -> &'a [u8] {
        if let Body::Data(data) = self.body { data } else { &[] }
    }

    /// Encodes the sections that are not empty.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + self.data().len());

        if self.header != Header::default() {
            self.header.write(&mut bytes);
        }
        if !self.annotations.is_absent() {
            Section::MessageAnnotations.write(self.annotations, &mut bytes);
        }
        if self.properties != Properties::default() {
            self.properties.write(&mut bytes);
        }
        if !self.application_properties.is_absent() {
            Section::ApplicationProperties.write(self.application_properties, &mut bytes);
        }

        match self.body {
            Body::Data(data) => Section::Data.write(Value::Binary(data), &mut bytes),
            Body::Value(value) => Section::Value.write(value, &mut bytes),
        }
        bytes.freeze()
    }

    #[inline]
    pub(super) fn parse(encoded: &'a [u8]) -> Result<Self, Malformed> {
        let Sections { header, annotations, properties, application_properties, body, .. } =
            Sections::parse(encoded)?;
        let mut reader = Reader::new(body);
        let is_data = Section::Data.enter(&mut reader);
        if !is_data {
            reader.read_descriptor()?;
        }

        let body = match reader.read_content()? {
            Value::Binary(data) if is_data => Body::Data(data),
            value => Body::Value(value),
        };
        Ok(Self { header, annotations, properties, application_properties, body })
    }
}
