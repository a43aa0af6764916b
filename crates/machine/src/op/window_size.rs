//! [`WindowSize`]: the size that a node asks for the send window of a consumer.

use quorate_types::Limits;
use serde::{Deserialize, Serialize};

/// The first window is this fraction of the largest: 1,000 messages, so that a thousand paused subscribers fit into 2 GiB.
const FIRST_DIVISOR: u32 = 32;

/// How many messages may be leased to a consumer, but not yet sent to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    /// At most [`Limits::unsent_messages_max`]. With 0, the consumer is leased nothing more.
    pub messages: u32,
    /// Whether the consumer may also be leased a burst that its queue would otherwise drop or refuse.
    pub takes_bursts: bool,
}

impl WindowSize {
    /// The window of a consumer whose socket makes no progress.
    pub const CLOSED: Self = Self { messages: 0, takes_bursts: false };

    /// The window of a new or an idle consumer.
    pub fn first(limits: &Limits) -> Self {
        Self { messages: limits.unsent_messages_max.div_ceil(FIRST_DIVISOR), takes_bursts: true }
    }
}
