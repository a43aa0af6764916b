//! The payload format of a load: a magic number, the send time in microseconds, and padding.

use bytes::{BufMut, Bytes, BytesMut};
use std::time::Duration;

/// Identifies a payload as published by a load.
const MAGIC: u64 = 0x5150_4245_4e43_4831;

/// The size of the magic number and the send time.
pub(crate) const BYTES_MIN: usize = 16;

/// Builds payloads of a fixed size from padding that is generated once.
#[derive(Clone, Debug)]
pub(crate) struct PayloadBuilder {
    padding: Bytes,
}

impl PayloadBuilder {
    pub(crate) fn new(length: usize) -> Self {
        // The padding is pseudo-random, so a single payload does not compress. A batch of payloads does, because they
        // all have the same padding.
        let mut state = MAGIC;
        let mut padding = BytesMut::new();
        while padding.len() < length.saturating_sub(BYTES_MIN) {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            padding.put_u8(state.to_le_bytes()[7]);
        }
        Self { padding: padding.freeze() }
    }

    /// Builds a payload with the given send time, measured from the start of the load.
    pub(crate) fn build(&self, send_time: Duration) -> Bytes {
        let mut bytes = BytesMut::with_capacity(BYTES_MIN + self.padding.len());
        bytes.put_u64_le(MAGIC);
        bytes.put_u64_le(u64::try_from(send_time.as_micros()).unwrap_or(u64::MAX));
        bytes.put_slice(&self.padding);
        bytes.freeze()
    }
}

/// Returns the send time of a payload, or `None` if the payload was not published by a load.
pub(crate) fn send_time(payload: &[u8]) -> Option<Duration> {
    let (magic, rest) = payload.split_first_chunk::<8>()?;
    let (micros, _) = rest.split_first_chunk::<8>()?;
    (u64::from_le_bytes(*magic) == MAGIC).then(|| Duration::from_micros(u64::from_le_bytes(*micros)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_has_requested_size_and_send_time() {
        let at = Duration::from_micros(123_456);
        for length in [16, 17, 256, 5000] {
            let payload = PayloadBuilder::new(length).build(at);
            assert_eq!(payload.len(), length);
            assert_eq!(send_time(&payload), Some(at));
        }
        assert_eq!(send_time(b"something else entirely"), None);
        assert_eq!(send_time(b""), None);
    }
}
