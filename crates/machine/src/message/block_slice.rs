//! The place of stored messages in the log.

use crate::message::provenance::Provenance;
use quorate_types::Millis;
use std::ops::Range;

/// The location of consecutive messages of a topic in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockSlice {
    /// Index of the log entry.
    pub index: u64,
    /// Byte position of the first message in the entry's payloads.
    pub start: u32,
    /// The stored size of the messages.
    pub bytes: u32,
    /// Offset of the first message.
    pub offset: u64,
    /// Number of messages.
    pub count: u32,
    /// Log time at which the topic stored the messages.
    pub timestamp: Millis,
    /// For dead-lettered or forwarded messages: where they came from and why. Its offset is that of the first message.
    pub provenance: Option<Box<Provenance>>,
}

impl BlockSlice {
    /// The place of the messages in the entry's payloads.
    pub fn byte_range(&self) -> Range<usize> {
        self.start as usize..self.start as usize + self.bytes as usize
    }

    /// Removes the first `count` messages, whose stored size is `bytes`.
    pub fn advance(&mut self, count: u32, bytes: u32) {
        self.start += bytes;
        self.bytes -= bytes;
        self.offset += u64::from(count);
        self.count -= count;

        if let Some(origin) = &mut self.provenance {
            origin.offset += u64::from(count);
        }
    }
}
