//! Collects the events of consecutive log entries in a frame.

use crate::codec::{
    self, BUCKET_OFFSETS, EVERY_BUCKET, Frame, Key, PlaceId, Record, bucket_of, hash_id, hash_routing_key,
    hash_text,
};
use crate::journal::ConsumerNames;
use crate::search::Position;
use bytes::Bytes;
use quorate_machine::{EntryEvents, EventKind, MessageEvent, Place, TopicArrival, block};
use quorate_types::ConsumerId;
use quorate_types::message::visit_ids;
use std::borrow::Cow;

/// With more active topics, queues or consumers than this, a frame repeats some names.
const RECENT_SLOTS: usize = 64;

/// With more active routing keys and publishers than this, a frame repeats some. One byte of a hash selects the slot.
const TEXT_SLOTS: usize = 256;

/// The default exchange stores a longer routing key, which names no queue.
const TEXT_BYTES_MAX: usize = 255;

pub(crate) struct FrameBuilder {
    first: Position,
    pub(crate) last: Position,
    hashes: Vec<Key>,
    buckets: Vec<Key>,
    records: Vec<u8>,
    recent_buckets: Recent<Key>,
    recent_places: Recent<PlaceId>,
    recent_consumers: Recent<ConsumerId>,
    /// The hash and the number of each text.
    recent_texts: [Option<(Key, usize)>; TEXT_SLOTS],
    text_count: usize,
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
            hashes: Vec::new(),
            buckets: Vec::new(),
            records: Vec::new(),
            recent_buckets: Recent::EMPTY,
            recent_places: Recent::EMPTY,
            recent_consumers: Recent::EMPTY,
            recent_texts: [None; TEXT_SLOTS],
            text_count: 0,
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.records.len() + (self.hashes.len() + self.buckets.len()) * size_of::<Key>()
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
                self.add_messages(event, entry.block.get(fragment as usize..).unwrap_or_default());
            }
            if let Some(arrival) = &event.arrival {
                self.add_arrival(arrival);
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
            hashes: &self.hashes,
            buckets: &self.buckets,
            records: &self.records,
        };

        SealedFrame { first: self.first, last_index: self.last.index, bytes: frame.encode() }
    }

    fn add_place(&mut self, place: &Place) -> PlaceId {
        let (id, number) = match place {
            Place::Topic(id, _) => (PlaceId::Topic(*id), !id.get()),
            Place::Queue(id, _) => (PlaceId::Queue(*id), id.get()),
        };

        if self.recent_places.insert(number, id) {
            self.push(&Record::PlaceName(id, place.name()));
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

    /// Records the IDs and the routing keys of published messages.
    fn add_messages(&mut self, event: &MessageEvent, fragment: &[u8]) {
        let mut previous_key = None;

        for (number, message) in (0..event.count).zip(block::all_bodies(fragment)) {
            let routing_key = visit_ids(message, |id| {
                self.hashes.push(hash_id(id));
                self.push(&Record::Id(number));
            });

            if previous_key.replace(routing_key) != Some(routing_key) {
                let text = self.add_text(hash_routing_key(event.place.name(), routing_key), routing_key);
                self.push(&Record::RoutingKey { from: number, text });
            }
        }
    }

    /// Records the publisher, or the routing key that a queue has given to its dead letters.
    fn add_arrival(&mut self, arrival: &TopicArrival) {
        let publisher = arrival.publisher.as_str().as_bytes();
        if !publisher.is_empty() {
            let text = self.add_text(hash_text(publisher), publisher);
            self.push(&Record::Publisher(text));
        }

        if let Some(key) = arrival.slice.provenance.as_ref().and_then(|origin| origin.replaced_routing_key())
        {
            let text = self.add_text(hash_text(key.as_str().as_bytes()), key.as_str().as_bytes());
            self.push(&Record::RoutingKey { from: 0, text });
        }
    }

    /// Returns the number of the text.
    fn add_text(&mut self, hash: Key, text: &[u8]) -> usize {
        let slot = &mut self.recent_texts[usize::from(hash[0])];
        if let Some((known, number)) = *slot
            && known == hash
        {
            return number;
        }

        let number = self.text_count;
        self.text_count += 1;
        *slot = Some((hash, number));

        self.hashes.push(hash);
        self.push(&Record::Text(&String::from_utf8_lossy(&text[..text.len().min(TEXT_BYTES_MAX)])));
        number
    }

    fn push(&mut self, record: &Record<'_>) {
        codec::append(&mut self.records, record);
    }
}
