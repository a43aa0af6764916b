//! [`MqttOptions`]: the options that only a message from an MQTT client has.

use bytes::{Buf, BufMut};
use quorate_types::mqtt::Qos;
use serde::{Deserialize, Serialize};

/// The parts of a `PUBLISH` packet on which the state machine acts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttOptions {
    /// A message with QoS 0 does not wait for an absent client.
    pub qos: Qos,
    /// The effect on the retained message of the same topic name.
    pub retained: RetainedChange,
    /// The publisher's identifier of a message with QoS 2. Otherwise 0.
    pub packet_id: u16,
    /// A checksum of such a message. A restarted client may use an identifier again that it has not released.
    /// 0 for a message that is marked as a duplicate, which its identifier alone identifies.
    pub checksum: u16,
}

/// The effect of a message on the retained message of its topic name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainedChange {
    /// The retained message stays.
    #[default]
    None,
    /// This message becomes the retained one.
    Replace,
    /// The retained message is removed.
    Remove,
}

impl MqttOptions {
    /// Whether the message needs no result of its own, and so can be in one publish with others.
    pub fn can_share_publish(self) -> bool {
        self.qos == Qos::AtMostOnce && self.retained == RetainedChange::None
    }

    /// Appends the encoding: `[QoS u8][change u8][packet identifier u16][checksum u16]`.
    pub(super) fn append(self, out: &mut Vec<u8>) {
        out.put_u8(self.qos.number());
        out.put_u8(self.retained as u8);
        out.put_u16_le(self.packet_id);
        out.put_u16_le(self.checksum);
    }

    /// Decodes what [`Self::append`] wrote and advances `bytes` past it. Returns `None` if the bytes are malformed.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let changes = [RetainedChange::None, RetainedChange::Replace, RetainedChange::Remove];

        Some(Self {
            qos: Qos::from_number(bytes.try_get_u8().ok()?)?,
            retained: *changes.get(usize::from(bytes.try_get_u8().ok()?))?,
            packet_id: bytes.try_get_u16_le().ok()?,
            checksum: bytes.try_get_u16_le().ok()?,
        })
    }
}
