//! The on-disk format of a log record: a 48-byte header, the body, and zero padding to a multiple of eight bytes.
//!
//! A *write* is the sequence of records that the writer syncs together. Each header has the number of its write and a
//! flag for the last record of the write. With these, a scan can tell a *torn* write (one that a crash interrupted)
//! from damage.

use super::segment::SegmentId;
use crate::envelope::{Encoder, Malformed, unseal};
use bytes::{BufMut, Bytes};
use quorate_types::{GroupId, LogId, Parts};

/// The length of a record header in bytes.
pub(crate) const HEADER_LEN: usize = 48;
/// Records begin at multiples of this, so a search for the next record after damage has fewer offsets to try.
pub(crate) const ALIGN: u64 = 8;
/// Maximum length of a record body. It is well above the largest entry (18 MiB), and still small enough to allocate safely.
pub const BODY_BYTES_MAX: usize = 32 << 20;

/// The offset of the segment's random salt in a record header. See [`SegmentId::salt`].
const SALT_OFFSET: usize = 18;
const SALT_LEN: usize = 6;

// The bits of a header's flags byte.
const ENDS_WRITE_FLAG: u8 = 1;
const BLOCK_FLAG: u8 = 2;

/// The type of a record. The numbers are part of the on-disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// The first record of a segment. It holds the format version, and the number and end offset of the previous
    /// segment.
    SegmentStart = 1,
    /// A group's vote, purge point and last log ID. Written for every group at the start of each segment, so that
    /// earlier segments need not be retained for them.
    State = 2,
    /// A Raft entry.
    Entry = 3,
    /// The newest vote of a group.
    Vote = 4,
    /// Sets the end of the group's log and removes all later entries.
    Truncate = 5,
    /// Sets the group's purge point.
    Purge = 6,
    /// A new copy of an existing entry. Unlike [`Kind::Entry`], it does not set the end of the group's log.
    Relocated = 7,
    /// A block that was received with a snapshot. It takes effect with the next [`Kind::Install`].
    Received = 8,
    /// A snapshot was installed. Purges the log and adds the received blocks to the group.
    Install = 9,
    /// The group was removed.
    Remove = 10,
    /// An empty record. A replay appends one after the valid part of a torn write, to mark where that write ends.
    Noop = 11,
    /// The last record of a sealed segment. It shows that the file was not shortened, even without its index and its successor.
    SegmentEnd = 12,
}

impl Kind {
    fn parse(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::SegmentStart,
            2 => Self::State,
            3 => Self::Entry,
            4 => Self::Vote,
            5 => Self::Truncate,
            6 => Self::Purge,
            7 => Self::Relocated,
            8 => Self::Received,
            9 => Self::Install,
            10 => Self::Remove,
            11 => Self::Noop,
            12 => Self::SegmentEnd,
            _ => return None,
        })
    }

    /// Returns true if the body holds the bytes of an entry. A replay does not keep such bodies in memory.
    pub(crate) fn has_entry(self) -> bool {
        matches!(self, Self::Entry | Self::Relocated | Self::Received)
    }
}

/// The location of a record in the log. Locations sort in write order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// A record's header, decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) group: GroupId,
    pub(crate) id: LogId,
    /// Whether the entry contains a block of payloads, which may be needed after Raft purges the entry.
    pub(crate) has_block: bool,
    pub(crate) len: u32,
    /// The CRC-32C of the body alone. Unlike the header's checksum, it does not depend on the record's location.
    pub(crate) body_crc: u32,
    /// The number of the write that contains this record. Starts at 1 in each segment.
    pub(crate) write_number: u32,
    pub(crate) ends_write: bool,
}

impl Header {
    /// Returns the header of a record with this body that is not part of a write yet.
    pub(crate) fn new(kind: Kind, group: GroupId, id: LogId, body: &[u8]) -> Self {
        let (len, body_crc) = (u32::try_from(body.len()).unwrap_or(u32::MAX), crc32c::crc32c(body));
        Self { kind, group, id, has_block: false, len, body_crc, write_number: 0, ends_write: false }
    }

    /// Returns the header of a [`Kind::Noop`] record that forms a write by itself.
    pub(crate) fn noop(write_number: u32) -> Self {
        let header = Self::new(Kind::Noop, GroupId::SYSTEM, LogId::default(), &[]);
        Self { write_number, ends_write: true, ..header }
    }

    /// Returns the size of the record on disk in bytes, including header and padding.
    pub(crate) fn size(&self) -> u64 {
        record_size(self.len)
    }

    pub(crate) fn encode(&self, segment: SegmentId, offset: u64) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        let mut cursor = &mut bytes[4..];
        cursor.put_u32_le(self.len);
        cursor.put_u32_le(self.body_crc);
        cursor.put_u32_le(self.write_number);
        cursor.put_u8(self.kind as u8);
        cursor.put_u8(u8::from(self.ends_write) * ENDS_WRITE_FLAG + u8::from(self.has_block) * BLOCK_FLAG);
        cursor.put_uint_le(segment.salt, SALT_LEN);
        cursor.put_u64_le(self.group.get());
        cursor.put_u64_le(self.id.index);
        cursor.put_u64_le(self.id.term);
        let crc = header_crc(segment, offset, &bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header at `offset` of `segment`. Returns `None` if `bytes` is not a valid header. Does not check the
    /// body.
    pub(crate) fn decode(segment: SegmentId, offset: u64, bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_LEN] = bytes.first_chunk()?;
        let u32_at = |at: usize| bytes[at..].first_chunk().map_or(0, |b| u32::from_le_bytes(*b));
        let u64_at = |at: usize| bytes[at..].first_chunk().map_or(0, |b| u64::from_le_bytes(*b));
        // Cheap checks come first, because after a torn write this runs at every aligned offset of the rest of the
        // file.
        if bytes[SALT_OFFSET..SALT_OFFSET + SALT_LEN] != segment.salt.to_le_bytes()[..SALT_LEN] {
            return None;
        }
        let kind = Kind::parse(bytes[16])?;
        let (len, flags) = (u32_at(4), bytes[17]);
        let is_plausible = len as usize <= BODY_BYTES_MAX && flags <= (ENDS_WRITE_FLAG | BLOCK_FLAG);
        if !is_plausible || header_crc(segment, offset, &bytes[4..]) != u32_at(0) {
            return None;
        }
        Some(Self {
            kind,
            group: GroupId::new(u64_at(24)),
            id: LogId { index: u64_at(32), term: u64_at(40) },
            has_block: flags & BLOCK_FLAG != 0,
            len,
            body_crc: u32_at(8),
            write_number: u32_at(12),
            ends_write: flags & ENDS_WRITE_FLAG != 0,
        })
    }

    /// Returns true if `body` has the length and checksum that this header records.
    pub(crate) fn matches_body(&self, body: &[u8]) -> bool {
        body.len() == self.len as usize && crc32c::crc32c(body) == self.body_crc
    }
}

/// Computes a checksum over the header, including its salt, and its location. So a copy of a record is invalid at any
/// other location.
fn header_crc(segment: SegmentId, offset: u64, header: &[u8]) -> u32 {
    let seed = crc32c::crc32c(&segment.number.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &offset.to_le_bytes()), header)
}

/// Returns the size on disk of a record whose body has `len` bytes.
pub(crate) fn record_size(len: u32) -> u64 {
    (HEADER_LEN as u64 + u64::from(len)).next_multiple_of(ALIGN)
}

/// Appends a record to `parts`, which will be written at offset `start` of `segment`. Returns the offset of the header
/// in `parts.inline()`.
pub(crate) fn put(parts: &mut Parts, segment: SegmentId, start: u64, header: &Header, body: &Bytes) -> usize {
    let offset = start + parts.len() as u64;
    let header_offset = parts.inline().len();
    parts.inline().put_slice(&header.encode(segment, offset));
    parts.put(body);
    let padding = record_size(header.len) - HEADER_LEN as u64 - body.len() as u64;
    parts.inline().put_bytes(0, usize::try_from(padding).unwrap_or(0));
    header_offset
}

/// The format version of [`SegmentStart`] and [`GroupMetadata`].
const FORMAT: u8 = 1;

/// Body of a [`Kind::SegmentStart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentStart {
    /// The number and end offset of the previous segment, or `None` for the first segment of the log.
    pub(crate) previous: Option<(u64, u64)>,
}

impl SegmentStart {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (has_previous, (number, end)) = (self.previous.is_some(), self.previous.unwrap_or_default());
        Encoder::new(FORMAT).u8(u8::from(has_previous)).u64(number).u64(end).seal()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut fields = unseal(body, FORMAT)?;
        let has_previous = fields.u8()? != 0;
        let previous = (fields.u64()?, fields.u64()?);
        fields.end()?;
        Ok(Self { previous: has_previous.then_some(previous) })
    }
}

/// A group's purge point, last log ID and vote. This is the body of [`Kind::State`], [`Kind::Truncate`],
/// [`Kind::Purge`], [`Kind::Install`] and [`Kind::Remove`]. Only [`Kind::State`] stores `vote` and `last_install`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupMetadata {
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) vote: Option<Vec<u8>>,
    /// The location of the newest [`Kind::Install`], whose segment may have been deleted since. A [`Kind::Received`]
    /// block counts as installed if its record precedes this location and its index is at most the purge point.
    pub(crate) last_install: Option<Location>,
}

impl GroupMetadata {
    /// Applies the [`Kind::Truncate`], [`Kind::Purge`] or [`Kind::Install`] at `location`, whose body is `recorded`.
    pub(crate) fn update(&mut self, kind: Kind, recorded: &Self, location: Location) {
        (self.purged, self.last) = (recorded.purged, recorded.last);
        if kind == Kind::Install {
            self.last_install = Some(location);
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let location = self.last_install.unwrap_or_default();
        Encoder::new(FORMAT)
            .log_id(self.purged)
            .log_id(self.last)
            .optional(self.vote.as_deref())
            .u8(u8::from(self.last_install.is_some()))
            .u64(location.segment)
            .u64(location.offset)
            .seal()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut fields = unseal(body, FORMAT)?;
        let metadata = Self {
            purged: fields.log_id()?,
            last: fields.log_id()?,
            vote: fields.optional()?.map(<[u8]>::to_vec),
            last_install: match (fields.u8()?, Location { segment: fields.u64()?, offset: fields.u64()? }) {
                (0, _) => None,
                (_, location) => Some(location),
            },
        };
        fields.end()?;
        Ok(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header(len: u32, body_crc: u32) -> Header {
        Header {
            kind: Kind::Entry,
            group: GroupId::new(3),
            id: LogId { term: 2, index: 9 },
            has_block: true,
            len,
            body_crc,
            write_number: 4,
            ends_write: true,
        }
    }

    #[test]
    fn record_is_valid_only_at_its_own_location() {
        let header = header(5, crc32c::crc32c(b"hello"));
        let segment = SegmentId::new(12, 7);
        let bytes = header.encode(segment, 4096);
        assert_eq!(Header::decode(segment, 4096, &bytes), Some(header));
        assert_eq!(Header::decode(SegmentId::new(13, 7), 4096, &bytes), None);
        assert_eq!(Header::decode(SegmentId::new(12, 8), 4096, &bytes), None);
        assert_eq!(Header::decode(segment, 4104, &bytes), None);
        assert!(
            header.matches_body(b"hello") && !header.matches_body(b"hellO") && !header.matches_body(b"hell")
        );
    }

    #[test]
    fn records_are_padded_to_their_alignment() {
        let mut parts = Parts::default();
        put(&mut parts, SegmentId::new(1, 2), 0, &header(5, 0), &Bytes::from_static(b"hello"));
        let buffer = parts.concat();
        assert_eq!(buffer.len() as u64, record_size(5));
        assert_eq!(buffer.len() % 8, 0);
    }

    proptest! {
        #[test]
        fn garbage_is_never_a_header(garbage: [u8; 16], more: [u8; 32], number: u64, salt: u64, offset: u64) {
            let segment = SegmentId::new(number, salt);
            let bytes = [&garbage[..], &more[..]].concat();
            prop_assert_eq!(Header::decode(segment, offset, &bytes), None);
        }

        #[test]
        fn any_flipped_bit_of_a_header_is_noticed(at in 0..HEADER_LEN, bit in 0..8u8) {
            let segment = SegmentId::new(1, 2);
            let mut bytes = header(5, 77).encode(segment, 8);
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(Header::decode(segment, 8, &bytes), None);
        }
    }

    #[test]
    fn metadata_with_maximum_index_is_rejected() {
        let last = Some(LogId { term: 1, index: u64::MAX });
        let metadata = GroupMetadata { last, ..GroupMetadata::default() };
        assert_eq!(GroupMetadata::decode(&metadata.encode()), Err(Malformed::Field));
    }

    #[test]
    fn metadata_and_segment_start_round_trip() {
        let id = LogId { term: 1, index: 2 };
        let metadata = GroupMetadata {
            purged: Some(id),
            last: None,
            vote: Some(vec![1, 2]),
            last_install: Some(Location { segment: 4, offset: 8 }),
        };
        assert_eq!(GroupMetadata::decode(&metadata.encode()), Ok(metadata));
        let start = SegmentStart { previous: Some((4, 77)) };
        assert_eq!(SegmentStart::decode(&start.encode()), Ok(start));
    }
}
