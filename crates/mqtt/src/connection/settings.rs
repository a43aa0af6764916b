//! The settings that all connections of a node share.

use quorate_types::Entropy;
use std::sync::Arc;

/// The settings of a [`crate::Connection`].
pub struct Settings {
    /// The longest time for which a session outlives its connection, in seconds. `u32::MAX` means no limit.
    pub session_expiry_secs_max: u32,
    /// A connection stops reading while its unanswered requests have this many bytes.
    pub unanswered_bytes_max: usize,
    /// The source of generated client IDs.
    pub entropy: Arc<dyn Entropy>,
}
