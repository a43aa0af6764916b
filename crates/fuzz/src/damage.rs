//! Mutations that corrupt encoded bytes.

use crate::source::Source;

/// Bytes that are special in some format: integer limits, bincode's integer markers, protobuf's continuation bit.
const SPECIAL_BYTES: [u8; 12] = [0, 1, 2, 0x7f, 0x80, 0xf0, 0xfb, 0xfc, 0xfd, 0xfe, 0xff, b'"'];

impl Source<'_> {
    /// Applies one to four mutations: flips a bit, overwrites a byte or an integer, truncates, or deletes, duplicates,
    /// moves, inserts or appends bytes. The result can equal the original.
    pub fn damage(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(4) {
            self.damage_once(bytes);
        }
    }

    fn damage_once(&mut self, bytes: &mut Vec<u8>) {
        let offset = self.below(bytes.len());
        let piece = offset..bytes.len().min(offset + 1 + self.below(24));
        match self.byte() % 10 {
            0 => bytes.iter_mut().skip(offset).take(1).for_each(|byte| *byte ^= 1 << (self.byte() % 8)),
            1 => {
                let byte = self.choose(&SPECIAL_BYTES).copied().unwrap_or_default();
                bytes.iter_mut().skip(offset).take(1).for_each(|target| *target = byte);
            }
            2 => bytes.truncate(offset),
            3 if offset < bytes.len() => drop(bytes.drain(piece)),
            4 => self.insert_bytes(bytes, offset),
            5 if offset < bytes.len() => {
                let doubled = bytes[piece.clone()].to_vec();
                drop(bytes.splice(piece.end..piece.end, doubled));
            }
            6 if offset < bytes.len() => {
                let moved: Vec<u8> = bytes.drain(piece).collect();
                let to = self.below(bytes.len() + 1);
                drop(bytes.splice(to..to, moved));
            }
            // Overwrite with an integer of 4 or 8 bytes, little-endian or big-endian.
            7 | 8 => {
                let (number, width) = (self.number(), if self.boolean() { 4 } else { 8 });
                let mut number = number.to_le_bytes()[..width].to_vec();
                if self.one_in(4) {
                    number.reverse();
                }
                bytes.iter_mut().skip(offset).zip(number).for_each(|(target, byte)| *target = byte);
            }
            _ => bytes.extend(self.bytes(16)),
        }
    }

    /// Inserts random bytes or a huge length prefix. The prefixes are, in order: 2^63 - 1 and 2^26 - 1 as bincode
    /// integers, and 2^32 - 1 as a protobuf varint.
    fn insert_bytes(&mut self, bytes: &mut Vec<u8>, offset: usize) {
        let insertion = match self.byte() % 4 {
            0 => vec![0xfd, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f],
            1 => vec![0xfc, 0xff, 0xff, 0xff, 0x03],
            2 => vec![0xff, 0xff, 0xff, 0xff, 0x0f],
            _ => self.bytes(12),
        };
        drop(bytes.splice(offset..offset, insertion));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_of_any_length_can_be_damaged() {
        let mut lengths = std::collections::BTreeSet::new();
        for len in [0, 1, 3, 60] {
            for n in 0..=u8::MAX {
                let drawn: Vec<u8> = (0..60).map(|at| n.wrapping_mul(at).wrapping_add(at)).collect();
                let mut bytes = vec![7; len];
                Source::new(&drawn).damage(&mut bytes);
                lengths.insert((len, bytes.len()));
            }
        }
        assert!(lengths.len() > 60, "{lengths:?}");
    }
}
