//! The payloads of a trial (one run of `quorate prove`). Each contains the id of its message, followed by pseudo-random
//! bytes derived from that id, so that any corruption is detected.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_types::SplitMix64;

/// Identifies the payload format. A new format needs a new number.
const MAGIC: u32 = 0x5150_5631;

/// Size of the header: magic number, trial id, publisher and sequence number.
const HEADER_BYTES: usize = 4 + 8 + 4 + 8;

/// The smallest payload: the header and eight pseudo-random bytes.
pub(crate) const PAYLOAD_BYTES_MIN: usize = HEADER_BYTES + 8;

/// Identifies a message within a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageId {
    /// Index of the publisher.
    pub(crate) publisher: u32,
    /// Sequence number within the publisher, counted from 0 without gaps.
    pub(crate) sequence: u64,
}

impl MessageId {
    /// Returns the message key. All messages of a publisher have the same key, so that they stay in order.
    #[must_use]
    pub(crate) fn key_bytes(self) -> [u8; 4] {
        self.publisher.to_le_bytes()
    }

    /// Builds the payload of this message for the trial `trial_id`. It has `length` bytes, but at least
    /// [`PAYLOAD_BYTES_MIN`].
    #[must_use]
    pub(crate) fn payload(self, trial_id: u64, length: usize) -> Bytes {
        let length = length.max(PAYLOAD_BYTES_MIN);
        let mut bytes = BytesMut::with_capacity(length + 8);
        bytes.put_u32_le(MAGIC);
        bytes.put_u64_le(trial_id);
        bytes.put_u32_le(self.publisher);
        bytes.put_u64_le(self.sequence);
        let publisher_seed = SplitMix64::new(trial_id ^ u64::from(self.publisher)).next_u64();
        let mut rng = SplitMix64::new(publisher_seed ^ self.sequence);
        while bytes.len() < length {
            bytes.put_u64_le(rng.next_u64());
        }
        bytes.truncate(length);
        bytes.freeze()
    }

    /// Returns the id in a payload, or `None` if it is not exactly what [`Self::payload`] builds for this trial and length.
    pub(crate) fn from_payload(trial_id: u64, length: usize, payload: &[u8]) -> Option<Self> {
        // The comparison below also checks the magic number and the trial id, which are skipped here.
        let mut fields = payload.get(4 + 8..HEADER_BYTES)?;
        let id = Self { publisher: fields.get_u32_le(), sequence: fields.get_u64_le() };
        let expected = id.payload(trial_id, length);
        (expected == payload).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_contains_its_message_id() {
        let key = MessageId { publisher: 3, sequence: 1 << 40 };
        for length in [0, PAYLOAD_BYTES_MIN, 100, 256, 1001] {
            let payload = key.payload(77, length);
            assert_eq!(payload.len(), length.max(PAYLOAD_BYTES_MIN));
            assert_eq!(MessageId::from_payload(77, length, &payload), Some(key));
        }
    }

    #[test]
    fn truncated_payload_is_detected() {
        let payload = MessageId { publisher: 0, sequence: 9 }.payload(1, 256);
        assert_eq!(MessageId::from_payload(1, 256, &payload[..PAYLOAD_BYTES_MIN]), None);
    }

    #[test]
    fn changed_byte_or_other_trial_is_detected() {
        let payload = MessageId { publisher: 0, sequence: 9 }.payload(1, 64);
        assert_eq!(MessageId::from_payload(2, 64, &payload), None);
        for i in 0..payload.len() {
            let mut changed = payload.to_vec();
            changed[i] ^= 1;
            assert_eq!(MessageId::from_payload(1, 64, &changed), None, "byte {i}");
        }
        assert_eq!(MessageId::from_payload(1, 64, b"short"), None);
    }
}
