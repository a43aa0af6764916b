//! Runs a fuzz target, and checks that enough of its inputs were useful.

use crate::effort::is_full_run;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long one fuzz target runs: 100 ms in `cargo test`, a second in a full run. Bolero ignores this value if
/// `BOLERO_RANDOM_TEST_TIME_MS` is set.
pub fn target_time() -> Duration {
    Duration::from_millis(if is_full_run() { 1_000 } else { 100 })
}

/// Runs a fuzz target inside a test: `run!(|source, stats| …)`. The body builds values from `source` and reports the
/// result of each input to `stats`, an [`InputStats`]. The test fails if too few inputs produced a valid value, or if
/// no damaged encoding was refused.
#[macro_export]
macro_rules! run {
    (|$source:ident, $stats:ident| $body:expr) => {{
        let stats = $crate::InputStats::default();
        {
            let $stats = &stats;
            $crate::bolero::check!().with_test_time($crate::target_time()).with_max_len(1_024).for_each(
                |input: &[u8]| {
                    let $source = &mut $crate::Source::new(input);
                    $stats.count_input();
                    $body
                },
            );
        }
        // Not reached under `cargo bolero test`.
        #[allow(unreachable_code, reason = "under a fuzzer the loop above never returns")]
        stats.assert_effective();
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
    /// Checks nothing if there were fewer than 100 inputs.
    pub fn assert_effective(&self) {
        let [inputs, valid, refused] =
            [&self.inputs, &self.valid, &self.refused].map(|n| n.load(Ordering::Relaxed));
        // A replayed seed or a small corpus has too few inputs for meaningful ratios.
        if inputs >= 100 {
            assert!(8 * valid >= inputs, "too few inputs produced a valid value: {self:?}");
            assert!(refused > 0, "no damaged input was refused: {self:?}");
        }
    }
}
