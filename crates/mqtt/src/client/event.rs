//! The packets that a server sends at any time.

use crate::codec::{Ack, AckKind, Packet, Publish, ReasonCode};

/// A message, or a step in the transfer of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message for one of the client's subscriptions.
    Message(Publish),
    /// `PUBACK`: the server has stored or refused a message with QoS 1.
    Acked {
        /// The identifier of the message.
        packet_id: u16,
        /// An error if the message was refused.
        code: ReasonCode,
    },
    /// `PUBREC`: the server has stored or refused a message with QoS 2.
    Received {
        /// The identifier of the message.
        packet_id: u16,
        /// An error if the message was refused. It then needs no release.
        code: ReasonCode,
    },
    /// `PUBCOMP`: the client may use the identifier again.
    Completed {
        /// The identifier of the client's message.
        packet_id: u16,
    },
    /// `PUBREL`: the server will not repeat its message.
    Released {
        /// The identifier of the server's message.
        packet_id: u16,
    },
    /// `PINGRESP`.
    Pong,
}

impl TryFrom<Packet> for Event {
    type Error = Box<Packet>;

    fn try_from(packet: Packet) -> Result<Self, Box<Packet>> {
        match packet {
            Packet::Publish(publish) => Ok(Self::Message(publish)),
            Packet::Ack(Ack { kind, packet_id, code, .. }) => Ok(match kind {
                AckKind::PubAck => Self::Acked { packet_id, code },
                AckKind::PubRec => Self::Received { packet_id, code },
                AckKind::PubRel => Self::Released { packet_id },
                AckKind::PubComp => Self::Completed { packet_id },
            }),
            Packet::PingResp => Ok(Self::Pong),
            other => Err(Box::new(other)),
        }
    }
}
