//! The payload format of a load: a magic number, the send time in microseconds, and padding.

use bytes::Bytes;
use std::time::Duration;

/// Identifies a payload as published by a load.
const MAGIC: u64 = 0x5150_4245_4e43_4831;

/// The size of the magic number and the send time.
pub(crate) const BYTES_MIN: usize = 16;

/// Builds payloads of a fixed size that do not compress, neither alone nor together.
///
/// Random bytes for each payload would take CPU time from the broker. So the padding is generated once, and each payload
/// masks it with another random word.
#[derive(Clone, Debug)]
pub(crate) struct PayloadBuilder {
    length: usize,
    /// Covers the whole payload. The magic number and the send time overwrite its start.
    padding: Vec<u64>,
    random_state: u64,
}

impl PayloadBuilder {
    /// Builders with different seeds produce different padding.
    pub(crate) fn new(length: usize, seed: u32) -> Self {
        let length = length.max(BYTES_MIN);
        let mut random_state = u64::from(seed);
        let padding =
            (0..length.div_ceil(size_of::<u64>())).map(|_| next_random(&mut random_state)).collect();

        Self { length, padding, random_state }
    }

    /// Builds a payload with the given send time, measured from the start of the load.
    pub(crate) fn build(&mut self, send_time: Duration) -> Bytes {
        let mask = next_random(&mut self.random_state);
        let mut words: Vec<[u8; 8]> = self.padding.iter().map(|word| (word ^ mask).to_le_bytes()).collect();
        words[0] = MAGIC.to_le_bytes();
        words[1] = u64::try_from(send_time.as_micros()).unwrap_or(u64::MAX).to_le_bytes();

        let mut bytes = words.into_flattened();
        bytes.truncate(self.length);
        bytes.into()
    }
}

/// One step of the generator `SplitMix64`.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);

    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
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
    use std::collections::BTreeSet;

    #[test]
    fn payloads_share_no_padding() {
        let mut seen = BTreeSet::new();

        for producer in 0..3 {
            let mut builder = PayloadBuilder::new(256, producer);
            for _ in 0..10 {
                let payload = builder.build(Duration::ZERO);
                assert!(payload[BYTES_MIN..].chunks(8).all(|word| seen.insert(word.to_vec())));
            }
        }
    }

    #[test]
    fn payload_has_requested_size_and_send_time() {
        let at = Duration::from_micros(123_456);
        for length in [16, 17, 256, 5000] {
            let payload = PayloadBuilder::new(length, 0).build(at);
            assert_eq!(payload.len(), length);
            assert_eq!(send_time(&payload), Some(at));
        }
        assert_eq!(send_time(b"something else entirely"), None);
        assert_eq!(send_time(b""), None);
    }
}
