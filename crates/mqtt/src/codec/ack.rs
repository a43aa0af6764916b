//! The packets that consist of a reason code: the acknowledgements of messages (§3.4 to §3.7), and `DISCONNECT` (§3.14).

use super::field::{Reader, Writer};
use super::packet::write_header;
use super::{PacketError, PacketType, Place, Properties, ReasonCode, Version};
use bytes::{BufMut, BytesMut};

/// A step in the transfer of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckKind {
    /// The receiver has a message with QoS 1.
    PubAck,
    /// The receiver has a message with QoS 2.
    PubRec,
    /// The sender will not repeat the message, so the receiver can forget its identifier.
    PubRel,
    /// The receiver has forgotten the identifier, so the sender can use it again.
    PubComp,
}

impl AckKind {
    const fn packet_type(self) -> PacketType {
        match self {
            Self::PubAck => PacketType::PUBACK,
            Self::PubRec => PacketType::PUBREC,
            Self::PubRel => PacketType::PUBREL,
            Self::PubComp => PacketType::PUBCOMP,
        }
    }

    /// Whether a packet of this kind may have the code.
    pub(crate) const fn allows(self, code: ReasonCode) -> bool {
        match self {
            Self::PubAck | Self::PubRec => {
                matches!(code.0, 0x00 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99)
            }
            Self::PubRel | Self::PubComp => matches!(code.0, 0x00 | 0x92),
        }
    }
}

/// `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The type of the packet.
    pub kind: AckKind,
    /// The identifier of the `PUBLISH`.
    pub packet_id: u16,
    /// MQTT 3.1.1 can express only success.
    pub code: ReasonCode,
    /// The properties.
    pub properties: Properties,
}

impl Ack {
    /// Creates a successful acknowledgement.
    pub fn new(kind: AckKind, packet_id: u16) -> Self {
        Self { kind, packet_id, code: ReasonCode::SUCCESS, properties: Properties::default() }
    }

    pub(super) fn read(
        kind: AckKind,
        reader: &mut Reader<'_>,
        version: Version,
    ) -> Result<Self, PacketError> {
        let packet_id = reader.packet_id()?;
        let (code, properties) = read_reason(reader, version, Place::Ack)?;

        if !kind.allows(code) {
            return Err(PacketError::protocol("an acknowledgement has an invalid reason code"));
        }
        Ok(Self { kind, packet_id, code, properties })
    }

    pub(super) fn encode(&self, version: Version, output: &mut BytesMut) {
        let mut reason = Vec::new();
        write_reason(self.code, &self.properties, version, &mut reason);

        write_header(self.kind.packet_type(), 0, 2 + reason.len(), output);
        output.u16(self.packet_id);
        output.put_slice(&reason);
    }
}

/// The last packet of a connection. In MQTT 3.1.1 it is empty, and only the client sends it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disconnect {
    /// Any code of a client other than success asks the server to publish the will.
    pub code: ReasonCode,
    /// The properties.
    pub properties: Properties,
}

impl Disconnect {
    /// Whether the packet may have the code.
    pub(crate) const fn allows(code: ReasonCode) -> bool {
        matches!(code.0, 0x00 | 0x04 | 0x80..=0x83 | 0x87 | 0x89 | 0x8B..=0x90 | 0x93..=0xA2)
    }

    pub(super) fn read(reader: &mut Reader<'_>, version: Version) -> Result<Self, PacketError> {
        let (code, properties) = read_reason(reader, version, Place::Disconnect)?;

        if !Self::allows(code) {
            return Err(PacketError::protocol("DISCONNECT has an invalid reason code"));
        }
        Ok(Self { code, properties })
    }

    pub(super) fn write(&self, version: Version, body: &mut Vec<u8>) -> PacketType {
        write_reason(self.code, &self.properties, version, body);
        PacketType::DISCONNECT
    }
}

/// A packet may end before its properties, and for a success also before its code.
fn read_reason(
    reader: &mut Reader<'_>,
    version: Version,
    place: Place,
) -> Result<(ReasonCode, Properties), PacketError> {
    if version == Version::V3 || reader.is_empty() {
        return Ok(Default::default());
    }

    let code = ReasonCode(reader.u8()?);
    let properties =
        if reader.is_empty() { Properties::default() } else { Properties::read(reader, version, place)? };
    Ok((code, properties))
}

fn write_reason(code: ReasonCode, properties: &Properties, version: Version, body: &mut Vec<u8>) {
    if version == Version::V5 && (code != ReasonCode::SUCCESS || !properties.is_empty()) {
        body.u8(code.0);
        properties.write(version, body);
    }
}
