//! The client's sources of randomness.

use parking_lot::Mutex;
use quorate_types::{Entropy, SplitMix64};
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

/// A source of randomness whose first value is fixed. A client draws a value to choose the first node of each call or
/// stream.
pub(crate) struct FixedFirstEntropy(Mutex<(Option<u64>, SplitMix64)>);

impl FixedFirstEntropy {
    pub(crate) fn new(first: u64) -> Self {
        Self(Mutex::new((Some(first), SplitMix64::new(first))))
    }
}

impl Entropy for FixedFirstEntropy {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock();
        state.0.take().unwrap_or_else(|| state.1.next_u64())
    }
}
