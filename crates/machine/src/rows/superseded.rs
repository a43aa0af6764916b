//! One row per block of a compacted topic that has superseded messages, with the offset of the first message that
//! superseded one. It is separate from the block's row because most blocks have none.

use crate::codec::{DecodeError, check_counters, decode_row, encode_row};

pub(crate) fn encode(since: u64) -> Vec<u8> {
    encode_row(&since)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<u64, DecodeError> {
    let since = decode_row(bytes)?;
    check_counters(&[since])?;
    Ok(since)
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
