//! The packets for the client, within the limits that it has set in `CONNECT`.

use crate::codec::{Packet, Properties, Property, ReasonCode, Version, is_string};
use crate::message::packet_of;
use quorate_types::mqtt::Delivery;
use quorate_types::{Parts, Reason, Refusal};

/// The longest reason string. A refusal can quote a text of the client.
const REASON_BYTES_MAX: usize = 512;

/// The size of a packet with a reason string, without that text.
const REASON_OVERHEAD_BYTES: usize = 16;

/// The largest packet that a client accepts.
#[derive(Clone, Copy, Debug)]
pub struct PacketLimit {
    pub(super) version: Version,
    pub(super) bytes_max: Option<u32>,
}

impl PacketLimit {
    /// Whether the client can receive the message. Otherwise the session must skip it (§3.1.2.11.4).
    pub fn allows(&self, delivery: &Delivery) -> bool {
        self.bytes_max
            .is_none_or(|bytes_max| packet_of(delivery).packet_bytes(self.version) <= bytes_max as usize)
    }
}

#[derive(Debug)]
pub(super) struct Output {
    bytes: Parts,
    pub(super) limit: PacketLimit,
    /// Whether acknowledgements may have a reason string.
    pub(super) explains_acks: bool,
}

impl Default for Output {
    /// A client of an unknown version is most likely to understand the shorter `CONNACK` of MQTT 3.1.1.
    fn default() -> Self {
        let limit = PacketLimit { version: Version::V3, bytes_max: None };
        Self { bytes: Parts::default(), limit, explains_acks: true }
    }
}

impl Output {
    pub(super) fn version(&self) -> Version {
        self.limit.version
    }

    /// Whether the packet is within the client's maximum packet size.
    pub(super) fn allows(&self, packet: &Packet) -> bool {
        self.limit.bytes_max.is_none_or(|bytes_max| {
            let mut encoded = Parts::default();
            packet.encode(self.limit.version, &mut encoded);
            encoded.len() <= bytes_max as usize
        })
    }

    /// Discards a packet that is too large for the client (§3.1.2.11.4).
    pub(super) fn send(&mut self, packet: &Packet) {
        if self.allows(packet) {
            packet.encode(self.limit.version, &mut self.bytes);
        }
    }

    pub(super) fn send_message(&mut self, delivery: &Delivery) {
        packet_of(delivery).encode(self.limit.version, &mut self.bytes);
    }

    /// The properties that explain an error. They are empty if the packet would become too large.
    pub(super) fn reason_string(&self, text: &str) -> Properties {
        let text = &text[..text.floor_char_boundary(REASON_BYTES_MAX)];
        let fits = self.limit.bytes_max.is_none_or(|max| text.len() + REASON_OVERHEAD_BYTES <= max as usize);

        (fits && is_string(text)).then_some(Property::ReasonString(text)).into_iter().collect()
    }

    /// An idle connection keeps no buffer.
    pub(super) fn take(&mut self) -> Parts {
        std::mem::take(&mut self.bytes)
    }
}

/// The code for a refusal, in a packet that has only the codes for which `is_allowed` returns true.
pub(super) fn code_for(refusal: &Refusal, is_allowed: impl Fn(ReasonCode) -> bool) -> ReasonCode {
    let candidates: &[ReasonCode] = match refusal.reason {
        Reason::Unauthenticated => &[ReasonCode::BAD_USER_NAME_OR_PASSWORD, ReasonCode::NOT_AUTHORIZED],
        Reason::PermissionDenied | Reason::VhostNotFound => &[ReasonCode::NOT_AUTHORIZED],
        Reason::BacklogFull
        | Reason::LimitReached
        | Reason::QuotaExceeded
        | Reason::MemoryHigh
        | Reason::DiskLow => &[ReasonCode::QUOTA_EXCEEDED],
        Reason::MessageTooLarge => &[ReasonCode::PACKET_TOO_LARGE],
        Reason::ConsumerNotFound => &[ReasonCode::SESSION_TAKEN_OVER, ReasonCode::SERVER_UNAVAILABLE],
        Reason::QueueNotFound => &[ReasonCode::ADMINISTRATIVE_ACTION],
        Reason::Overloaded => &[ReasonCode::SERVER_BUSY],
        _ if !refusal.is_final() => &[ReasonCode::SERVER_UNAVAILABLE, ReasonCode::SERVER_BUSY],
        _ => &[],
    };

    candidates.iter().copied().find(|code| is_allowed(*code)).unwrap_or(ReasonCode::UNSPECIFIED_ERROR)
}
