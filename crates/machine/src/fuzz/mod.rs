//! Fuzz targets for this crate's decoders. See docs/development/fuzzing.md.

mod entries;
mod images;
mod rows;
mod seeds;

/// The most that `bincode` allocates before it checks that the input is long enough: one string, up to the size limit
/// of a value. The allocation is never written to, so it uses address space but no memory.
const BINCODE_BYTES: usize = 64 << 20;
