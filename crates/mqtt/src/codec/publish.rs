//! `PUBLISH` (§3.3).

use super::field::{Reader, Writer, varint_bytes};
use super::packet::write_header;
use super::{PacketError, PacketType, Place, Properties, Qos, Version};
use bytes::Bytes;
use quorate_types::Parts;

const DUP: u8 = 0b1000;
const RETAIN: u8 = 0b0001;

/// Reads a QoS from the lowest two bits.
pub(crate) fn qos_from_bits(bits: u8) -> Result<Qos, PacketError> {
    Qos::from_number(bits & 0b11).ok_or(PacketError::malformed("the QoS is 3"))
}

/// A message on its way to or from the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publish {
    /// The topic name. It is empty if a topic alias stands for it. The codec does not check its syntax.
    pub topic: String,
    /// The application's data.
    pub payload: Bytes,
    /// The guarantee of this transfer.
    pub qos: Qos,
    /// From a client: the server keeps the message for later subscribers. From the server: the message was kept.
    pub retain: bool,
    /// The packet may have been sent before.
    pub dup: bool,
    /// 0 for QoS 0.
    pub packet_id: u16,
    /// The properties.
    pub properties: Properties,
}

impl Publish {
    /// Creates a message without flags, properties and identifier.
    pub fn new(topic: impl Into<String>, payload: impl Into<Bytes>, qos: Qos) -> Self {
        Self { topic: topic.into(), payload: payload.into(), qos, ..Self::default() }
    }

    /// The size of the encoded packet, which a maximum packet size limits.
    pub fn packet_bytes(&self, version: Version) -> usize {
        let body_bytes = self.body_bytes(version);
        1 + varint_bytes(body_bytes) + body_bytes
    }

    pub(super) fn read(
        flags: u8,
        reader: &mut Reader<'_>,
        body: &Bytes,
        version: Version,
    ) -> Result<Self, PacketError> {
        let qos = qos_from_bits(flags >> 1)?;
        let dup = flags & DUP != 0;
        if dup && qos == Qos::AtMostOnce {
            return Err(PacketError::malformed("a message with QoS 0 has the flag DUP"));
        }

        let topic = reader.string()?.to_owned();
        let packet_id = if qos == Qos::AtMostOnce { 0 } else { reader.packet_id()? };
        let properties = Properties::read(reader, version, Place::Publish)?;
        let payload = body.slice_ref(reader.rest());

        Ok(Self { topic, payload, qos, retain: flags & RETAIN != 0, dup, packet_id, properties })
    }

    pub(crate) fn encode(&self, version: Version, output: &mut Parts) {
        let flags = (u8::from(self.dup) * DUP) | self.qos.number() << 1 | (u8::from(self.retain) * RETAIN);
        let buffer = output.inline();

        write_header(PacketType::PUBLISH, flags, self.body_bytes(version), buffer);
        buffer.string(&self.topic);
        if self.qos != Qos::AtMostOnce {
            buffer.u16(self.packet_id);
        }
        self.properties.write(version, buffer);

        output.put(&self.payload);
    }

    fn body_bytes(&self, version: Version) -> usize {
        let id_bytes = if self.qos == Qos::AtMostOnce { 0 } else { 2 };
        2 + self.topic.len() + id_bytes + self.properties.encoded_bytes(version) + self.payload.len()
    }
}
