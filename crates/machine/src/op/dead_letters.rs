//! Selects the dead letters that a redrive or a discard applies to.

use serde::{Deserialize, Serialize};

/// An inclusive range of dead-letter numbers, or of positions. Numbers without a dead letter are ignored, because a
/// dead letter may have been removed since it was listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRange {
    /// The first number.
    pub first: u64,
    /// The last number (inclusive).
    pub last: u64,
}

impl DeadLetterRange {
    /// All dead letters.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };
    /// The most ranges in one operation.
    pub const PER_OP_MAX: usize = 10_000;
}
