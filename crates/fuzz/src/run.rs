//! Runs a fuzz target, and checks that enough of its inputs were useful.

use crate::effort::cases;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicU64, Ordering};

/// The longest input. A target needs far fewer bytes for most values.
pub const INPUT_BYTES_MAX: usize = 1_024;

/// Whether bolero chooses the inputs, because a fuzzer or one of its variables asks for that.
pub fn uses_bolero() -> bool {
    std::env::vars_os().any(|(name, _)| name.to_string_lossy().contains("BOLERO_"))
}

/// The inputs of a target in an ordinary test run. They follow from the seed of the property tests, and not from the speed of the machine.
pub fn seeded_inputs() -> impl Iterator<Item = Vec<u8>> {
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok());
    let mut random = SmallRng::seed_from_u64(seed.unwrap_or(1));

    (0..cases(20_000)).map(move |_| {
        let mut input = vec![0; random.random_range(0..=INPUT_BYTES_MAX)];
        random.fill(&mut input[..]);
        input
    })
}

/// Runs a fuzz target inside a test: `run!(|source, stats| …)`. The body builds values from `source` and reports the
/// result of each input to `stats`, an [`InputStats`]. The test fails if too few inputs produced a valid value, or if
/// no damaged encoding was refused.
#[macro_export]
macro_rules! run {
    (|$source:ident, $stats:ident| $body:expr) => {{
        let stats = $crate::InputStats::default();
        let check = |input: &[u8]| {
            let $stats = &stats;
            let $source = &mut $crate::Source::new(input);
            $stats.count_input();
            $body
        };

        if $crate::uses_bolero() {
            $crate::bolero::check!().with_max_len($crate::INPUT_BYTES_MAX).for_each(check);
        } else {
            $crate::seeded_inputs().for_each(|input| check(&input));
            stats.assert_effective();
        }
    }};
}

/// Counts the inputs of a fuzz target by their result.
#[derive(Debug, Default)]
pub struct InputStats {
    inputs: AtomicU64,
    valid: AtomicU64,
    refused: AtomicU64,
    accepted: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl InputStats {
    /// Counts an input.
    pub fn count_input(&self) {
        increment(&self.inputs);
    }

    /// Counts an input that produced a valid value.
    pub fn count_valid(&self) {
        increment(&self.valid);
    }

    /// Counts a damaged encoding that the decoder accepted or refused.
    pub fn count_damaged(&self, accepted: bool) {
        increment(if accepted { &self.accepted } else { &self.refused });
    }

    /// Asserts that at least one input in eight produced a valid value, and that some damaged encoding was refused.
    pub fn assert_effective(&self) {
        let [inputs, valid, refused] =
            [&self.inputs, &self.valid, &self.refused].map(|n| n.load(Ordering::Relaxed));

        assert!(8 * valid >= inputs, "too few inputs produced a valid value: {self:?}");
        assert!(refused > 0, "no damaged input was refused: {self:?}");
    }
}
