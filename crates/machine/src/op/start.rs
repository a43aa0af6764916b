//! Start points of bindings, and targets of seeks.

use quorate_types::{MarkName, Millis};
use serde::{Deserialize, Serialize};

/// The point in a topic from which a binding routes messages.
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

/// The target of a seek.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeekTo {
    /// The same start in every bound topic. An offset is specific to one topic, so it requires that exactly one topic
    /// is bound.
    Start(Start),
    /// The offsets that a mark has saved. Topics that were bound after the mark was made start with newly published
    /// messages.
    Mark(MarkName),
}
