//! Reference blocks: blocks of dead-lettered or forwarded messages, which share their payloads with the original topic.
//!
//! The receiving topic gets its own blocks with consecutive offsets. They point into the log entries in which the
//! messages were published, so no payload is copied, and an entry is retained as long as any topic has a block in it.
//! The messages' *provenance* (their original topic and offset, and each time that they were dead-lettered) is stored
//! with the block and added when they are read.

use super::{Block, Piece};
use crate::message::provenance::{Death, Provenance};
use quorate_types::{Millis, SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Extra metadata of a block whose messages came from another topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Index of the block's first message, counted from the start of its first fragment (the encoded messages of one
    /// publish).
    pub(crate) slot: u32,
    pub(crate) provenance: Provenance,
}

impl Origin {
    /// The origin of the messages that follow the first `skipped`.
    pub(crate) fn skip(&self, skipped: u32) -> Self {
        let offset = self.provenance.offset.saturating_add(u64::from(skipped));
        let provenance = Provenance { offset, ..self.provenance.clone() };
        Self { slot: self.slot.saturating_add(skipped), provenance }
    }

    /// Whether `next` describes the messages that directly follow `count` messages of this origin.
    fn is_continued_by(&self, next: &Self, count: u32) -> bool {
        let (provenance, next_provenance) = (&self.provenance, &next.provenance);
        provenance.offset.checked_add(u64::from(count)) == Some(next_provenance.offset)
            && (&provenance.topic, provenance.stored, &provenance.deaths)
                == (&next_provenance.topic, next_provenance.stored, &next_provenance.deaths)
    }
}

impl Piece<'_> {
    /// Builds a block for another topic that refers to these messages of `topic`. `death` is set if they are being
    /// dead-lettered.
    pub(crate) fn reference(&self, topic: &TopicName, death: Option<&Death>, now: Millis) -> Option<Block> {
        let block = self.block;
        let skipped = u32::try_from(self.begin - self.first).ok()?;
        let count = u32::try_from(self.count).ok()?;
        let mut origin = match block.origin.as_deref() {
            // The block is itself a reference: keep the original topic and offset, and add to its history.
            Some(before) => before.skip(skipped),
            None => {
                let (topic, offset, stored) = (topic.clone(), self.begin, self.timestamp);
                let provenance = Provenance { topic, offset, stored, deaths: Vec::new() };
                Origin { slot: skipped, provenance }
            }
        };
        if let Some(death) = death {
            origin.provenance.add_death(death);
        }
        // Retention by size counts the messages' share of the published bytes.
        let bytes = block.byte_share(0, count.into());
        Some(Block {
            index: block.index,
            fragment: block.fragment,
            count,
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            timestamp: now,
            // Dead letters lose their own delay and TTL.
            has_timed_messages: block.has_timed_messages && origin.provenance.deaths.is_empty(),
            origin: Some(Box::new(origin)),
            entry_bytes: block.entry_bytes,
            ..Block::default()
        })
    }
}

impl Block {
    /// Whether both are reference blocks, and `next` directly follows this block in the same log entry.
    pub(crate) fn reference_is_continued_by(&self, next: &Self) -> bool {
        let (Some(origin), Some(next_origin)) = (&self.origin, &next.origin) else { return false };
        let is_adjacent = if self.fragment == next.fragment {
            origin.slot.checked_add(self.count) == Some(next_origin.slot)
        } else {
            // Adjacent fragments can be joined only if they were forwarded completely. A dead-letter block may cover
            // part of a fragment, and its size is then only an estimate.
            origin.provenance.deaths.is_empty()
                && (origin.slot, next_origin.slot) == (0, 0)
                && self.fragment.checked_add(self.bytes) == Some(next.fragment)
        };
        is_adjacent && self.timestamp == next.timestamp && origin.is_continued_by(next_origin, self.count)
    }

    /// The record of the messages' most recent dead-lettering, if any.
    pub(crate) fn death(&self) -> Option<&Death> {
        self.origin.as_ref()?.provenance.death()
    }

    /// Whether the messages are dead letters, whose original publish options no longer apply.
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| !origin.provenance.deaths.is_empty())
    }

    /// Whether routing the messages to this subscription would form a dead-letter cycle.
    pub(crate) fn is_cycle(&self, subscription: &SubscriptionName) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.provenance.is_cycle(subscription))
    }
}
