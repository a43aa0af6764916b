//! Shared helpers for fuzz targets. A target is a test next to a decoder. `cargo test` runs it with a fixed set of random
//! inputs, and `cargo bolero test` runs it with coverage guidance and no time limit (docs/development/fuzzing.md).
//!
//! Purely random bytes fail a decoder's first check. A target therefore generates a valid value ([`Source::any`]),
//! encodes it, corrupts the encoding ([`Source::damage`]) and recomputes any checksums. [`Target`] asserts that
//! values round-trip and that the decoder's memory is bounded. Every choice is derived from the input bytes, so the
//! fuzzer controls all of them.
//!
//! [`frozen_format!`] defines the other test of a decoder: that its format is still the released one.

mod any;
mod damage;
mod effort;
mod frozen;
mod frozen_format;
mod memory;
mod run;
mod source;
mod target;

pub use any::InvalidValue;
pub use bolero;
pub use effort::{cases, is_full_run};
pub use frozen::{folder_to_freeze, frozen_releases};
pub use frozen_format::{check_sample, save_sample};
pub use memory::{count_allocations, freed_bytes, peak_bytes};
pub use run::{INPUT_BYTES_MAX, InputStats, seeded_inputs, uses_bolero};
pub use source::Source;
pub use target::{Codec, Target};
