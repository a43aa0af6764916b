//! The properties that every decoder must have: values round-trip, and no input causes a panic or a large allocation.

use crate::memory::peak_bytes;
use crate::run::InputStats;
use crate::source::Source;
use std::fmt::Debug;

/// The encoder and decoder of a type.
pub struct Codec<T, E> {
    /// The encoder.
    pub encode: fn(&T) -> Vec<u8>,
    /// The decoder.
    pub decode: fn(&[u8]) -> Result<T, E>,
}

/// A codec under test, with a limit on the decoder's memory.
pub struct Target<'c, T, E> {
    codec: &'c Codec<T, E>,
    /// Recomputes the checksum of a damaged encoding.
    fix_checksum: Option<fn(&mut Vec<u8>)>,
    /// Bytes that the decoder may allocate for any input.
    base_bytes: usize,
    /// Additional bytes that the decoder may allocate per input byte.
    bytes_per_input_byte: usize,
}

impl<'c, T: PartialEq + Debug, E: Debug> Target<'c, T, E> {
    /// Creates a target with a memory limit that suits most decoders. Decoded values are several times larger than
    /// their encoding, and `serde` preallocates up to 1 MiB for the declared length of a list.
    pub fn new(codec: &'c Codec<T, E>) -> Self {
        Self { codec, fix_checksum: None, base_bytes: 4 << 20, bytes_per_input_byte: 256 }
    }

    /// Also tests each damaged encoding after `fix_checksum` has recomputed its checksum.
    #[must_use]
    pub fn with_checksum(self, fix_checksum: fn(&mut Vec<u8>)) -> Self {
        Self { fix_checksum: Some(fix_checksum), ..self }
    }

    /// Limits the decoder's memory to `base_bytes` plus `bytes_per_input_byte` for each byte of input.
    #[must_use]
    pub fn with_memory_limit(self, base_bytes: usize, bytes_per_input_byte: usize) -> Self {
        Self { base_bytes, bytes_per_input_byte, ..self }
    }

    /// Asserts that `value` round-trips, then damages its encoding and calls [`Self::check_damaged`].
    pub fn check(&self, source: &mut Source<'_>, stats: &InputStats, value: &T) {
        stats.count_valid();
        let mut bytes = (self.codec.encode)(value);
        let decoded = self.checked_decode(&bytes);
        assert_eq!(decoded.as_ref().ok(), Some(value), "the value did not round-trip: {decoded:?}");
        source.damage(&mut bytes);
        self.check_damaged(stats, &bytes);
        if let Some(fix_checksum) = self.fix_checksum {
            fix_checksum(&mut bytes);
            self.check_damaged(stats, &bytes);
        }
    }

    /// Asserts that the decoder either refuses `bytes` or returns a value that round-trips.
    pub fn check_damaged(&self, stats: &InputStats, bytes: &[u8]) {
        let result = self.checked_decode(bytes);
        stats.count_damaged(result.is_ok());
        if let Ok(value) = result {
            let round_trip = self.checked_decode(&(self.codec.encode)(&value));
            assert_eq!(
                round_trip.as_ref().ok(),
                Some(&value),
                "an accepted value did not round-trip: {round_trip:?}"
            );
        }
    }

    fn checked_decode(&self, bytes: &[u8]) -> Result<T, E> {
        let (result, peak) = peak_bytes(|| (self.codec.decode)(bytes));
        let bound = self.base_bytes + self.bytes_per_input_byte * bytes.len();
        assert!(peak <= bound, "allocated {peak} bytes for an input of {} bytes: {bytes:02x?}", bytes.len());
        result
    }
}
