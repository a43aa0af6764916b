//! One row per block (consecutive messages in one log entry) of a compacted topic that has superseded messages.
//!
//! A message is *superseded* when a newer message has the same key. The row holds the offset of the first newer message
//! that superseded any message of the block. It is separate from the block's row because most blocks have no superseded
//! messages.

use crate::codec::{DecodeError, check_counters, decode_row, encode_row};

pub(crate) fn encode(superseding_offset: u64) -> Vec<u8> {
    encode_row(&superseding_offset)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<u64, DecodeError> {
    let superseding_offset = decode_row(bytes)?;
    check_counters(&[superseding_offset])?;
    Ok(superseding_offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        assert_eq!(decode(&encode(1 << 40)), Ok(1 << 40));
        assert!(decode(&encode(u64::MAX)).is_err());
    }
}
