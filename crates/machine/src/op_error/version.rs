//! The error for state or a log entry that needs a newer binary.

use thiserror::Error;

/// The group uses a version of the state machine that this binary does not support. The replica must stop, because its
/// state could diverge from that of the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "the group uses version {needed} of the state machine, but this binary supports only up to {known}: run a newer quorate"
)]
pub struct UnsupportedVersion {
    /// The version of the group.
    pub needed: u32,
    /// The newest version that this binary supports.
    pub known: u32,
}
