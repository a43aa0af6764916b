//! The default source of randomness.

use quorate_types::Entropy;
use rand::Rng;

/// The operating system's randomness. The client uses it to spread reconnects and to choose a first node.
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
