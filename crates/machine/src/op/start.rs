//! The start of a binding, which is also the target of a seek.

use quorate_types::Millis;
use serde::{Deserialize, Serialize};

/// The point in a topic from which a binding routes messages, at first or after a seek.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// Only messages that are published from now on.
    #[default]
    Latest,
    /// The first retained message at or after this offset. 0 selects all retained messages. An offset beyond that of
    /// the topic's next message is refused.
    Offset(u64),
    /// The first retained message that was stored at or after this time.
    Time(Millis),
}
