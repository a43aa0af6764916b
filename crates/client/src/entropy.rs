//! The default source of randomness.

use quorate_types::Entropy;
use rand::Rng;

/// A secure random generator that the operating system seeds. The client uses it for backoff jitter, node selection and
/// IDs.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the implementation that the lint tells other code to use"
    )]
    fn next_u64(&self) -> u64 {
        rand::rng().next_u64()
    }
}
