//! The framing of packets (§2.1).

use super::field::{Reader, Writer, check_shortest, split_varint};
use super::{
    Ack, AckKind, ConnAck, Connect, Disconnect, PacketError, Publish, SubAck, Subscribe, Unsubscribe,
};
use bytes::{Buf, Bytes, BytesMut};
use quorate_types::Parts;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.1.
    V3,
    /// MQTT 5.
    #[default]
    V5,
}

/// The type of a packet: the upper four bits of its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketType(pub u8);

impl PacketType {
    /// The type of the first packet of a client.
    pub const CONNECT: Self = Self(1);
    pub(super) const CONNACK: Self = Self(2);
    /// The type of a packet with a message.
    pub const PUBLISH: Self = Self(3);
    pub(super) const PUBACK: Self = Self(4);
    pub(super) const PUBREC: Self = Self(5);
    pub(super) const PUBREL: Self = Self(6);
    pub(super) const PUBCOMP: Self = Self(7);
    pub(super) const SUBSCRIBE: Self = Self(8);
    pub(super) const SUBACK: Self = Self(9);
    pub(super) const UNSUBSCRIBE: Self = Self(10);
    pub(super) const UNSUBACK: Self = Self(11);
    pub(super) const PINGREQ: Self = Self(12);
    pub(super) const PINGRESP: Self = Self(13);
    pub(crate) const DISCONNECT: Self = Self(14);
    const AUTH: Self = Self(15);

    /// The lower four bits of the first byte. Only `PUBLISH` can choose them.
    const fn required_flags(self) -> u8 {
        match self {
            Self::PUBREL | Self::SUBSCRIBE | Self::UNSUBSCRIBE => 0b10,
            _ => 0,
        }
    }
}

/// The start of every packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedHeader {
    /// The type of the packet.
    pub packet_type: PacketType,
    flags: u8,
    /// The size of this header.
    pub(super) header_bytes: usize,
    /// The size of the whole packet, including this header.
    pub packet_bytes: usize,
}

impl FixedHeader {
    /// Reads the header at the start of `input`. Returns `None` if the header is incomplete.
    ///
    /// # Errors
    /// The flags or the length are malformed.
    pub fn decode(input: &[u8], version: Version) -> Result<Option<Self>, PacketError> {
        let Some((first, rest)) = input.split_first() else { return Ok(None) };
        let packet_type = PacketType(first >> 4);
        let flags = first & 0x0F;

        if packet_type != PacketType::PUBLISH && flags != packet_type.required_flags() {
            return Err(PacketError::malformed("the reserved flags of a packet are wrong"));
        }

        let Some((body_bytes, length_bytes)) = split_varint(rest)? else { return Ok(None) };
        if version == Version::V5 {
            check_shortest(body_bytes, length_bytes)?;
        }

        let header_bytes = 1 + length_bytes;
        Ok(Some(Self { packet_type, flags, header_bytes, packet_bytes: header_bytes + body_bytes as usize }))
    }
}

/// A packet of either direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// `CONNECT`.
    Connect(Box<Connect>),
    /// `CONNACK`.
    ConnAck(ConnAck),
    /// `PUBLISH`.
    Publish(Publish),
    /// `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`.
    Ack(Ack),
    /// `SUBSCRIBE`.
    Subscribe(Subscribe),
    /// `SUBACK`.
    SubAck(SubAck),
    /// `UNSUBSCRIBE`.
    Unsubscribe(Unsubscribe),
    /// `UNSUBACK`. In MQTT 3.1.1 it has no codes.
    UnsubAck(SubAck),
    /// `PINGREQ`.
    PingReq,
    /// `PINGRESP`.
    PingResp,
    /// `DISCONNECT`.
    Disconnect(Disconnect),
}

impl Packet {
    /// Removes the first packet from `input`. Returns `None` if it is incomplete. A `CONNECT` names its own version.
    ///
    /// # Errors
    /// The packet is invalid. The rest of the input is then meaningless.
    pub fn decode(input: &mut BytesMut, version: Version) -> Result<Option<Self>, PacketError> {
        let header = FixedHeader::decode(input, version)?;
        let Some(header) = header.filter(|header| header.packet_bytes <= input.len()) else {
            return Ok(None);
        };

        input.advance(header.header_bytes);
        let body = input.split_to(header.packet_bytes - header.header_bytes).freeze();
        Self::decode_body(header, &body, version).map(Some)
    }

    fn decode_body(header: FixedHeader, body: &Bytes, version: Version) -> Result<Self, PacketError> {
        let reader = &mut Reader(body);

        let packet = match header.packet_type {
            PacketType::CONNECT => Self::Connect(Box::new(Connect::read(reader)?)),
            PacketType::CONNACK => Self::ConnAck(ConnAck::read(reader, version)?),
            PacketType::PUBLISH => Self::Publish(Publish::read(header.flags, reader, body, version)?),
            PacketType::PUBACK => Self::Ack(Ack::read(AckKind::PubAck, reader, version)?),
            PacketType::PUBREC => Self::Ack(Ack::read(AckKind::PubRec, reader, version)?),
            PacketType::PUBREL => Self::Ack(Ack::read(AckKind::PubRel, reader, version)?),
            PacketType::PUBCOMP => Self::Ack(Ack::read(AckKind::PubComp, reader, version)?),
            PacketType::SUBSCRIBE => Self::Subscribe(Subscribe::read(reader, version)?),
            PacketType::SUBACK => Self::SubAck(SubAck::read(reader, version)?),
            PacketType::UNSUBSCRIBE => Self::Unsubscribe(Unsubscribe::read(reader, version)?),
            PacketType::UNSUBACK if version == Version::V3 => {
                Self::UnsubAck(SubAck { packet_id: reader.packet_id()?, ..SubAck::default() })
            }
            PacketType::UNSUBACK => Self::UnsubAck(SubAck::read(reader, version)?),
            PacketType::PINGREQ => Self::PingReq,
            PacketType::PINGRESP => Self::PingResp,
            PacketType::DISCONNECT => Self::Disconnect(Disconnect::read(reader, version)?),
            PacketType::AUTH if version == Version::V5 => {
                return Err(PacketError::protocol("AUTH was sent without an authentication method"));
            }
            _ => return Err(PacketError::malformed("the type of a packet is reserved")),
        };

        if reader.is_empty() { Ok(packet) } else { Err(PacketError::malformed("a packet is too long")) }
    }

    /// Appends the encoded packet. It leaves out the fields that the version lacks. A large payload is shared, not copied.
    pub fn encode(&self, version: Version, output: &mut Parts) {
        let mut body = Vec::new();

        let packet_type = match self {
            Self::Publish(publish) => return publish.encode(version, output),
            Self::Ack(ack) => return ack.encode(version, output.inline()),
            Self::Connect(connect) => connect.write(&mut body),
            Self::ConnAck(connack) => connack.write(version, &mut body),
            Self::Subscribe(subscribe) => subscribe.write(version, &mut body),
            Self::SubAck(suback) => suback.write(PacketType::SUBACK, version, &mut body),
            Self::Unsubscribe(unsubscribe) => unsubscribe.write(version, &mut body),
            Self::UnsubAck(unsuback) => unsuback.write(PacketType::UNSUBACK, version, &mut body),
            Self::PingReq => PacketType::PINGREQ,
            Self::PingResp => PacketType::PINGRESP,
            Self::Disconnect(disconnect) => disconnect.write(version, &mut body),
        };

        write_header(packet_type, 0, body.len(), output.inline());
        output.inline().extend_from_slice(&body);
    }

    /// The name of the packet in the specification.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Connect(_) => "CONNECT",
            Self::ConnAck(_) => "CONNACK",
            Self::Publish(_) => "PUBLISH",
            Self::Ack(Ack { kind: AckKind::PubAck, .. }) => "PUBACK",
            Self::Ack(Ack { kind: AckKind::PubRec, .. }) => "PUBREC",
            Self::Ack(Ack { kind: AckKind::PubRel, .. }) => "PUBREL",
            Self::Ack(Ack { kind: AckKind::PubComp, .. }) => "PUBCOMP",
            Self::Subscribe(_) => "SUBSCRIBE",
            Self::SubAck(_) => "SUBACK",
            Self::Unsubscribe(_) => "UNSUBSCRIBE",
            Self::UnsubAck(_) => "UNSUBACK",
            Self::PingReq => "PINGREQ",
            Self::PingResp => "PINGRESP",
            Self::Disconnect(_) => "DISCONNECT",
        }
    }
}

pub(super) fn write_header(packet_type: PacketType, flags: u8, body_bytes: usize, output: &mut BytesMut) {
    output.u8(packet_type.0 << 4 | packet_type.required_flags() | flags);
    output.length(body_bytes);
}
