//! Correction of a single flipped bit in a log record, for the segment scan and for entries that no replica can repair.
//!
//! Each bit of a record changes the CRC-32C in a different way, so the checksum identifies the flipped bit. Larger
//! damage is mistaken for a single flipped bit with a probability of 2^-32 per bit of the record.

use super::record::{HEADER_LEN, Header};
use super::segment::SegmentId;
use std::iter::successors;

/// CRC-32C, reflected, as `crc32c` computes it.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// Returns the difference between two checksums after the same bit is appended to both inputs.
fn after_bit(difference: u32) -> u32 {
    if difference & 1 == 1 { (difference >> 1) ^ POLYNOMIAL } else { difference >> 1 }
}

/// Restores the bytes that had the checksum `crc` before one bit flipped. Returns `None` if no single bit explains the
/// difference.
pub(crate) fn correct(damaged: &[u8], crc: u32) -> Option<Vec<u8>> {
    let difference = crc32c::crc32c(damaged) ^ crc;
    let mut bytes = damaged.to_vec();
    if difference != 0 {
        // How flipping each bit changes the checksum, from the highest bit of the last byte backwards.
        let changes = successors(Some(POLYNOMIAL), |change| Some(after_bit(*change)));
        let later_bits = changes.take(damaged.len() * 8).position(|change| change == difference)?;
        bytes[damaged.len() - 1 - later_bits / 8] ^= 0x80 >> (later_bits % 8);
    }
    Some(bytes)
}

/// Restores the header at `offset` after one of its bits flipped. Returns `None` if more than one bit is wrong.
pub(crate) fn correct_header(segment: SegmentId, offset: u64, damaged: &[u8]) -> Option<Header> {
    let mut header: [u8; HEADER_LEN] = *damaged.first_chunk()?;
    (0..HEADER_LEN * 8).find_map(|bit_index| {
        let (byte, bit) = (bit_index / 8, 1 << (bit_index % 8));
        header[byte] ^= bit;
        let candidate = Header::decode(segment, offset, &header);
        header[byte] ^= bit;
        candidate
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_single_flipped_bit_is_corrected_and_two_are_not() {
        let original: Vec<u8> = (0..200_u8).map(|n| n.wrapping_mul(37)).collect();
        let crc = crc32c::crc32c(&original);
        assert_eq!(correct(&original, crc), Some(original.clone()));
        for at in 0..original.len() * 8 {
            let mut damaged = original.clone();
            damaged[at / 8] ^= 1 << (at % 8);
            assert_eq!(correct(&damaged, crc).as_ref(), Some(&original), "bit {at}");
            damaged[(at / 8 + 7) % original.len()] ^= 4;
            assert_eq!(correct(&damaged, crc), None, "bit {at} and another one");
        }
    }

    #[test]
    fn any_single_flipped_bit_of_a_header_is_corrected() {
        let (segment, offset) = (SegmentId { number: 3, salt: 4 }, 800);
        let header = Header::noop(7);
        let original = header.encode(segment, offset);
        for at in 0..HEADER_LEN * 8 {
            let mut damaged = original;
            damaged[at / 8] ^= 1 << (at % 8);
            let found = correct_header(segment, offset, &damaged).unwrap();
            assert_eq!(found.encode(segment, offset), original, "bit {at}");
        }
    }
}
