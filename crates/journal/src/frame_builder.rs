//! Collects the events of consecutive log entries in a frame.

use crate::codec::{self, BUCKET_OFFSETS, EVERY_BUCKET, Frame, Key, PlaceId, Record, bucket_of, hash_id};
use crate::journal::ConsumerNames;
use crate::search::Position;
use bytes::Bytes;
use quorate_machine::{EntryEvents, EventKind, MessageEvent, Place, block};
use quorate_types::ConsumerId;
use quorate_types::message::visit_ids;
use std::borrow::Cow;

/// With more active topics, queues or consumers than this, a frame repeats some names.
const RECENT_SLOTS: usize = 64;

pub(crate) struct FrameBuilder {
    first: Position,
    pub(crate) last: Position,
    ids: Vec<Key>,
    buckets: Vec<Key>,
    records: Vec<u8>,
    recent_buckets: Recent<Key>,
    recent_places: Recent<PlaceId>,
    recent_consumers: Recent<ConsumerId>,
}

/// A frame that waits for the writer.
#[derive(Clone)]
pub(crate) struct SealedFrame {
    pub(crate) first: Position,
    pub(crate) last_index: u64,
    pub(crate) bytes: Bytes,
}

/// A set that can forget values. It costs far less than a map, and every event needs three lookups.
struct Recent<T>([Option<T>; RECENT_SLOTS]);

impl<T: Copy + PartialEq> Recent<T> {
    const EMPTY: Self = Self([None; RECENT_SLOTS]);

    /// Returns whether the value is new. `number` selects its slot.
    fn insert(&mut self, number: u64, value: T) -> bool {
        self.0[usize::from(number.to_le_bytes()[0]) % RECENT_SLOTS].replace(value) != Some(value)
    }
}

impl FrameBuilder {
    pub(crate) fn new(first: Position) -> Box<Self> {
        Box::new(Self {
            first,
            last: first,
            ids: Vec::new(),
            buckets: Vec::new(),
            records: Vec::new(),
            recent_buckets: Recent::EMPTY,
            recent_places: Recent::EMPTY,
            recent_consumers: Recent::EMPTY,
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.records.len() + (self.ids.len() + self.buckets.len()) * size_of::<Key>()
    }

    pub(crate) fn add(&mut self, entry: &EntryEvents<'_>, consumers: &ConsumerNames) {
        self.last = Position { index: entry.index, at: entry.at };
        if entry.events.is_empty() {
            return;
        }
        self.push(&Record::Entry {
            entries: entry.index - self.first.index,
            millis: entry.at.get().saturating_sub(self.first.at.get()),
        });

        for event in entry.events {
            let place = self.add_place(&event.place);
            self.add_buckets(event);

            if let Some(id) = event.kind.attempt().consumer
                && self.recent_consumers.insert(id.number, id)
                && let Some(name) = consumers.get(id)
            {
                self.push(&Record::ConsumerName(id, name));
            }
            if let EventKind::Published { fragment, .. } = event.kind {
                self.add_ids(entry.block.get(fragment as usize..).unwrap_or_default(), event.count);
            }

            self.push(&Record::Event {
                first: event.first,
                count: event.count,
                place,
                kind: Cow::Borrowed(&event.kind),
            });
        }
    }

    pub(crate) fn seal(&self) -> SealedFrame {
        let frame = Frame {
            first: self.first,
            last: self.last,
            ids: &self.ids,
            buckets: &self.buckets,
            records: &self.records,
        };

        SealedFrame { first: self.first, last_index: self.last.index, bytes: frame.encode() }
    }

    fn add_place(&mut self, place: &Place) -> PlaceId {
        let (id, number, name) = match place {
            Place::Topic(id, name) => (PlaceId::Topic(*id), !id.get(), name.as_str()),
            Place::Queue(id, name) => (PlaceId::Queue(*id), id.get(), name.as_str()),
        };

        if self.recent_places.insert(number, id) {
            self.push(&Record::PlaceName(id, name));
        }
        id
    }

    fn add_buckets(&mut self, event: &MessageEvent) {
        let ends = [event.first, event.first.after(event.count.saturating_sub(1))];

        for end in ends {
            let bucket = if event.count > BUCKET_OFFSETS { EVERY_BUCKET } else { bucket_of(end) };

            if self.recent_buckets.insert(end.topic.get() ^ (end.offset / BUCKET_OFFSETS), bucket) {
                self.buckets.push(bucket);
            }
        }
    }

    fn add_ids(&mut self, fragment: &[u8], count: u64) {
        for (number, message) in (0..count).zip(block::all_bodies(fragment)) {
            visit_ids(message, |id| {
                self.ids.push(hash_id(id));
                self.push(&Record::Id(number));
            });
        }
    }

    fn push(&mut self, record: &Record<'_>) {
        codec::append(&mut self.records, record);
    }
}
