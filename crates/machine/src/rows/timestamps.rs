//! One row per merged block, with the timestamps of its messages. A merged block holds consecutive messages of a topic
//! that were first stored by several log entries, and so at different times. The row is separate from the block's row
//! because most blocks are not merged.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::Timestamps;

pub(crate) fn encode(times: &Timestamps) -> Vec<u8> {
    encode_row(&times.bytes())
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Timestamps, DecodeError> {
    let malformed = || DecodeError::Malformed("the timestamp table is invalid or not ascending".to_owned());
    Timestamps::from_bytes(decode_row(bytes)?).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Millis;

    #[test]
    fn round_trip() {
        let parts = [(1, 1 << 40), (300, (1 << 40) + 5), (1, 1 << 41)];
        let times = Timestamps::from_parts(parts.map(|(count, at)| (count, Millis::new(at)))).unwrap();
        assert_eq!(decode(&encode(&times)), Ok(times));
        assert!(decode(&encode_row(&vec![1u8, 1])).is_err());
    }
}
