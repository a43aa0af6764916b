//! Reference blocks: blocks of dead-lettered or forwarded messages, which share their payloads with the original topic.
//!
//! The receiving topic gets its own blocks with consecutive offsets. They point into the log entries in which the
//! messages were published, so no payload is copied, and an entry is retained as long as any topic has a block in it.
//! The messages' *provenance* (their original topic and offset, and each time that they were dead-lettered) is stored
//! with the block and added when they are read.

use super::{Block, BlockPart};
use crate::codec;
use crate::expected::Expected;
use crate::message::options::{Label, ShortKey};
use crate::message::provenance::{Death, Provenance};
use crate::paged::Table;
use quorate_types::{Millis, QueueName, TopicName};
use serde::{Deserialize, Serialize};

/// Extra metadata of a block whose messages came from another topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) provenance: Provenance,
    /// The key that dead letters had in the queue that gave them up. A redrive to that queue restores it.
    pub(crate) key: ShortKey,
    /// The priority that they had there.
    pub(crate) priority: u8,
    /// The size with which each of them counted there.
    pub(crate) payload_bytes: Option<u32>,
}

impl Origin {
    /// The origin of the messages that follow the first `skipped`.
    pub(crate) fn skip(&self, skipped: u32) -> Self {
        let offset = self.provenance.offset.saturating_add(u64::from(skipped));
        let provenance = Provenance { offset, ..self.provenance.clone() };
        Self { provenance, ..*self }
    }

    /// Converts the origin of a block with this timestamp to fields of a page. The first is never 0.
    ///
    /// The names and the deaths go into the page's table. Their times are made relative to the timestamp, so that
    /// messages with the same history share one value.
    pub(super) fn to_fields(&self, timestamp: Millis, table: &mut Table) -> [u64; 3] {
        let Provenance { topic, offset, stored, deaths, is_after_delay } = &self.provenance;
        let deaths: Vec<Death> =
            deaths.iter().map(|death| Death { at: before(timestamp, death.at), ..death.clone() }).collect();

        let mut history = Vec::new();
        codec::append(
            &mut history,
            &(topic, deaths, is_after_delay, self.key, self.priority, self.payload_bytes),
        );

        [1 + table.index_of(history), *offset, before(timestamp, *stored).get()]
    }

    /// Undoes [`Self::to_fields`].
    pub(super) fn from_fields(fields: [u64; 3], timestamp: Millis, table: &[&[u8]]) -> Option<Self> {
        let [history, offset, age] = fields;
        let mut history = *table.get(usize::try_from(history.checked_sub(1)?).ok()?)?;

        let (topic, mut deaths, is_after_delay, key, priority, payload_bytes): (
            TopicName,
            Vec<Death>,
            _,
            _,
            _,
            _,
        ) = codec::take(&mut history)?;
        deaths.iter_mut().for_each(|death| death.at = before(timestamp, death.at));

        let stored = before(timestamp, Millis::new(age));
        let provenance = Provenance { topic, offset, stored, deaths, is_after_delay };
        Some(Self { provenance, key, priority, payload_bytes })
    }

    /// Whether `next` describes the messages that directly follow `count` messages of this origin.
    pub(super) fn is_continued_by(&self, next: &Self, count: u32) -> bool {
        let (provenance, next_provenance) = (&self.provenance, &next.provenance);
        provenance.offset.checked_add(u64::from(count)) == Some(next_provenance.offset)
            && provenance.is_after_delay == next_provenance.is_after_delay
            && (self.key, self.priority, self.payload_bytes) == (next.key, next.priority, next.payload_bytes)
            && (&provenance.topic, provenance.stored, &provenance.deaths)
                == (&next_provenance.topic, next_provenance.stored, &next_provenance.deaths)
    }
}

/// Converts a time to its distance before `timestamp`, or that distance back to the time.
fn before(timestamp: Millis, time: Millis) -> Millis {
    Millis::new(timestamp.get().wrapping_sub(time.get()))
}

impl BlockPart<'_> {
    /// Builds a block for another topic that refers to these messages of `topic`.
    pub(crate) fn reference(&self, topic: &TopicName, now: Millis) -> Option<Block> {
        let mut part = self.block.part(self.skipped.try_into().ok()?, self.count.try_into().ok()?);

        // A block that is itself a reference keeps its original topic and offset, and its history.
        if part.origin.is_none() {
            let provenance = Provenance {
                topic: topic.clone(),
                offset: self.offset(),
                stored: part.timestamp,
                deaths: Vec::new(),
                is_after_delay: false,
            };
            part.origin =
                Some(Box::new(Origin { provenance, key: ShortKey::NONE, priority: 0, payload_bytes: None }));
        }
        Some(Block { timestamp: now, ..part })
    }
}

impl Block {
    /// Turns a reference block into dead letters, which had this label in their queue.
    pub(crate) fn add_death(&mut self, death: Death, label: Label) {
        let Some(origin) = self.origin.as_deref_mut().expected() else { return };

        if label.redriven.is_some() {
            origin.provenance.restore_address(&death.queue);
        }
        origin.provenance.add_death(death);
        origin.key = label.key;
        origin.priority = label.priority;
        origin.payload_bytes = label.payload_bytes;

        // Dead letters lose their own delay and TTL.
        self.has_timed_messages = false;
    }

    /// Records in a reference block that the delay of its messages has ended.
    pub(crate) fn end_delay(&mut self) {
        let Some(origin) = self.origin.as_deref_mut().expected() else { return };

        origin.provenance.is_after_delay = true;
        self.update_death(|death| death.was_delayed = true);
    }

    /// See [`Provenance::is_after_delay`].
    pub(crate) fn is_after_delay(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.provenance.is_after_delay)
    }

    /// A copy of `label` with the key and priority that the block's dead letters had before their last death.
    pub(crate) fn label_before_death(&self, label: Label) -> Label {
        self.origin.as_ref().map_or(label, |origin| Label {
            key: origin.key,
            priority: origin.priority,
            payload_bytes: origin.payload_bytes,
            ..label
        })
    }

    /// See [`Death::needs_route`].
    pub(crate) fn needs_route(&self) -> bool {
        self.death().is_some_and(|death| death.needs_route)
    }

    /// Changes the record of the most recent dead-lettering, if any.
    pub(crate) fn update_death(&mut self, update: impl FnOnce(&mut Death)) {
        if let Some(death) = self.origin.as_mut().and_then(|origin| origin.provenance.deaths.first_mut()) {
            update(death);
        }
    }

    /// The record of the messages' most recent dead-lettering, if any.
    pub(crate) fn death(&self) -> Option<&Death> {
        self.origin.as_ref()?.provenance.death()
    }

    /// Whether the messages are dead letters, which keep only their key and priority among their options.
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| !origin.provenance.deaths.is_empty())
    }

    /// Whether routing the messages to this queue would form a dead-letter cycle.
    pub(crate) fn is_cycle(&self, queue: &QueueName) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.provenance.is_cycle(queue))
    }
}
