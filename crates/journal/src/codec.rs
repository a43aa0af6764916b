//! The formats of frames and of searches.
//!
//! ```text
//! file  = { [version u8][length u32][CRC-32C u32][frame] }
//! frame = [header][hashes][buckets][records]
//! ```
//!
//! Hashes and buckets have eight bytes each. They tell a search whether it must decode the records.

use crate::search::{Position, Search};
use bytes::{Buf, BufMut, Bytes};
use quorate_machine::{EventKind, MessageRef};
use quorate_types::{ConsumerId, QueueId, TopicId};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(crate) const VERSION: u8 = 2;

/// The version, the length and the checksum.
const PREFIX_BYTES: usize = 9;

/// A longer value is damaged. The largest search is smaller.
const VALUE_BYTES_MAX: usize = 16 << 20;

/// The log entries of a frame, and the lengths of its parts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Header {
    first: Position,
    last: Position,
    hashes: usize,
    buckets: usize,
}

/// The events of the log entries from `first` to `last`.
pub(crate) struct Frame<'a> {
    pub(crate) first: Position,
    pub(crate) last: Position,
    /// One for each [`Record::Id`] and each [`Record::Text`].
    pub(crate) hashes: &'a [Key],
    /// The [buckets](bucket_of) of all messages that have events.
    pub(crate) buckets: &'a [Key],
    pub(crate) records: &'a [u8],
}

pub(crate) type Key = [u8; 8];

/// Stands for the buckets of an event with very many messages.
pub(crate) const EVERY_BUCKET: Key = [0; 8];

/// A bucket has this many consecutive offsets. One frame at full load has about as many messages.
pub(crate) const BUCKET_OFFSETS: u64 = 4_096;

/// A name precedes its first use in each frame.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record<'a> {
    /// The following events belong to this entry. Both numbers count from the frame's first entry.
    Entry {
        entries: u64,
        millis: u64,
    },
    PlaceName(PlaceId, &'a str),
    ConsumerName(ConsumerId, &'a str),
    /// The next hash belongs to the message with this number in the next event.
    Id(u64),
    /// A routing key or a publisher, which takes the next hash. Later records refer to the texts of a frame by their number.
    Text(&'a str),
    /// This text is the routing key of the next event's messages, from the one with the number `from` on.
    RoutingKey {
        from: u64,
        text: usize,
    },
    /// This text is the publisher of the next event's messages.
    Publisher(usize),
    Event {
        first: MessageRef,
        count: u64,
        place: PlaceId,
        kind: Cow<'a, EventKind>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum PlaceId {
    Topic(TopicId),
    Queue(QueueId),
}

pub(crate) fn hash_id(id: &[u8]) -> Key {
    xxh3_64(id).to_le_bytes()
}

/// The hash of a text that no search looks for. It differs from the hash of an ID with the same bytes.
pub(crate) fn hash_text(text: &[u8]) -> Key {
    xxh3_64_with_seed(text, 1).to_le_bytes()
}

/// The same key has another hash in each topic, so that a search skips the frames of other topics.
pub(crate) fn hash_routing_key(topic: &str, routing_key: &[u8]) -> Key {
    xxh3_64_with_seed(routing_key, xxh3_64(topic.as_bytes())).to_le_bytes()
}

/// Two buckets with the same key only cost a search some time.
pub(crate) fn bucket_of(message: MessageRef) -> Key {
    (message.topic.get().rotate_left(42) ^ (message.offset / BUCKET_OFFSETS)).to_le_bytes()
}

impl<'a> Frame<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        let parts = [self.hashes.as_flattened(), self.buckets.as_flattened(), self.records];
        let mut bytes = vec![0; PREFIX_BYTES];
        append(
            &mut bytes,
            &Header {
                first: self.first,
                last: self.last,
                hashes: self.hashes.len(),
                buckets: self.buckets.len(),
            },
        );
        bytes.reserve_exact(parts.iter().map(|part| part.len()).sum());
        parts.into_iter().for_each(|part| bytes.extend_from_slice(part));

        let (mut prefix, body) = bytes.split_at_mut(PREFIX_BYTES);
        prefix.put_u8(VERSION);
        prefix.put_u32_le(u32::try_from(body.len()).unwrap_or(u32::MAX));
        prefix.put_u32_le(crc32c::crc32c(body));
        bytes.into()
    }

    /// The intact frames of a file. A damaged length ends them.
    pub(crate) fn decode_all(file: &'a [u8]) -> impl Iterator<Item = Self> {
        intact_bodies(file)
            .filter(|(version, _)| *version == VERSION)
            .filter_map(|(_, body)| Self::decode(body))
    }

    fn decode(mut body: &'a [u8]) -> Option<Self> {
        let Header { first, last, hashes, buckets } = take(&mut body)?;
        let (hashes, _) = body.split_off(..hashes.checked_mul(size_of::<Key>())?)?.as_chunks();
        let (buckets, _) = body.split_off(..buckets.checked_mul(size_of::<Key>())?)?.as_chunks();

        Some(Self { first, last, hashes, buckets, records: body })
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'a>> {
        let mut rest = self.records;
        std::iter::from_fn(move || take(&mut rest))
    }
}

/// The format of a file that a newer version has written, or `None` for any other file.
///
/// The checksum of a frame does not cover its version. But one process writes a whole file, so a version is damaged if the other
/// frames do not share it. The version of a lone frame is damaged if its body has the known format.
pub(crate) fn newer_version(file: &[u8]) -> Option<u8> {
    let frames: Vec<(u8, &[u8])> = intact_bodies(file).collect();
    if let [(_, body)] = frames[..]
        && Frame::decode(body).is_some()
    {
        return None;
    }

    frames.iter().map(|(version, _)| *version).min().filter(|version| *version > VERSION)
}

/// The version and the body of each frame whose checksum is right.
fn intact_bodies(mut file: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let frames = std::iter::from_fn(move || {
        let version = file.try_get_u8().ok()?;
        let length = file.try_get_u32_le().ok()?;
        let checksum = file.try_get_u32_le().ok()?;
        let body = file.split_off(..length as usize)?;

        Some((crc32c::crc32c(body) == checksum).then_some((version, body)))
    });

    frames.flatten()
}

impl Search {
    /// Encodes the search for another node.
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        append(&mut bytes, self);
        bytes.into()
    }

    /// `None` if the bytes are malformed, or have another version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        take(&mut bytes.strip_prefix(&[VERSION])?)
    }
}

pub(crate) fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    let written = bincode::serde::encode_into_std_write(value, out, bincode::config::standard());
    debug_assert!(written.is_ok(), "a vector accepts every value");
}

fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<VALUE_BYTES_MAX>();
    let (value, length) = bincode::serde::borrow_decode_from_slice(bytes, config).ok()?;

    *bytes = bytes.get(length..)?;
    Some(value)
}
