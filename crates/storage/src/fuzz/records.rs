//! Fuzz targets for small structures: record headers, store keys, and the contents of envelopes.

use super::fix_checksum;
use crate::departed_groups::{self, DepartedGroup, DepartedGroups};
use crate::envelope::{Malformed, unseal};
use crate::group_rows::GroupRows;
use crate::log::end_file::LogExtent;
use crate::log::record::{GroupMetadata, HEADER_LEN, Header, Kind, Location, SegmentStart};
use crate::log::segment::SegmentId;
use crate::store::pages::{self, Page};
use crate::store::{Key, parse_row_key, row_key};
use quorate_fuzz::{Codec, Source, Target, run};
use quorate_types::{GroupId, LogId};
use std::collections::BTreeMap;

fn log_id(source: &mut Source<'_>) -> Option<LogId> {
    source.boolean().then(|| LogId { term: source.number(), index: source.number().min(u64::MAX - 1) })
}

pub(super) fn metadata(source: &mut Source<'_>) -> GroupMetadata {
    GroupMetadata {
        purged: log_id(source),
        last: log_id(source),
        vote: source.boolean().then(|| source.bytes(30)),
        last_install: source
            .boolean()
            .then(|| Location { segment: source.number(), offset: source.number() }),
    }
}

pub(super) fn header(source: &mut Source<'_>, body: &[u8]) -> Header {
    let kinds = [
        Kind::SegmentStart,
        Kind::State,
        Kind::Entry,
        Kind::Vote,
        Kind::Truncate,
        Kind::Purge,
        Kind::Relocated,
        Kind::Received,
        Kind::Install,
        Kind::Remove,
        Kind::Noop,
        Kind::SegmentEnd,
    ];
    Header {
        kind: *source.choose(&kinds).unwrap(),
        group: GroupId::new(source.number() % 3),
        id: LogId { term: source.number(), index: source.number() },
        has_block: source.boolean(),
        len: u32::try_from(body.len()).unwrap(),
        body_crc: crc32c::crc32c(body),
        write_number: u32::try_from(source.number()).unwrap_or(u32::MAX),
        ends_write: source.boolean(),
    }
}

#[test]
fn fuzz_group_metadata() {
    let codec =
        Codec::<GroupMetadata, Malformed> { encode: GroupMetadata::encode, decode: GroupMetadata::decode };
    let target = Target::new(&codec).with_memory_limit(1 << 10, 4).with_checksum(fix_checksum);
    run!(|source, stats| {
        let metadata = metadata(source);
        target.check(source, stats, &metadata);
    });
}

#[test]
fn fuzz_segment_start() {
    let codec =
        Codec::<SegmentStart, Malformed> { encode: SegmentStart::encode, decode: SegmentStart::decode };
    let target = Target::new(&codec).with_memory_limit(1 << 10, 4).with_checksum(fix_checksum);
    run!(|source, stats| {
        let previous = source.boolean().then(|| (source.number(), source.number()));
        target.check(source, stats, &SegmentStart { previous });
    });
}

#[test]
fn fuzz_group_rows() {
    let codec = Codec::<GroupRows, Malformed> { encode: GroupRows::encode, decode: GroupRows::decode };
    let target = Target::new(&codec).with_memory_limit(1 << 10, 4).with_checksum(fix_checksum);
    run!(|source, stats| {
        let mut group_rows = GroupRows::with_generation(source.number());
        (group_rows.applied, group_rows.installed) = (log_id(source), log_id(source));
        group_rows.meta = source.boolean().then(|| source.bytes(60));
        target.check(source, stats, &group_rows);
    });
}

#[test]
fn fuzz_log_extent() {
    let codec = Codec::<LogExtent, Malformed> {
        encode: |extent| extent.encode().to_vec(),
        decode: LogExtent::decode,
    };
    let target = Target::new(&codec).with_memory_limit(1 << 10, 16).with_checksum(fix_checksum);
    run!(|source, stats| {
        let end = Location { segment: source.number(), offset: source.number() };
        let extent = LogExtent { end, retired_segments: source.number() };
        target.check(source, stats, &extent);
    });
}

#[test]
fn fuzz_departed_groups() {
    let codec = Codec::<DepartedGroups, Malformed> {
        encode: departed_groups::encode,
        decode: departed_groups::decode,
    };
    let target = Target::new(&codec).with_memory_limit(1 << 10, 16).with_checksum(fix_checksum);
    run!(|source, stats| {
        let one = |source: &mut Source<'_>| {
            let departed =
                DepartedGroup { vote: source.boolean().then(|| source.bytes(30)), last: log_id(source) };
            (GroupId::new(source.number()), departed)
        };
        let all: DepartedGroups = (0..source.below(4)).map(|_| one(source)).collect();
        target.check(source, stats, &all);
    });
}

#[test]
fn fuzz_store_page() {
    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
    let codec = Codec::<Rows, Malformed> {
        encode: |rows| {
            pages::encode(&rows.iter().map(|(key, value)| (&key[..], &value[..])).collect::<Vec<_>>())
        },
        decode: |encoded| Ok(Page::decode(encoded)?.copy_rows().into_iter().collect()),
    };
    // Keys are prefix-compressed, so a decoded page can be much larger than its encoding.
    let target = Target::new(&codec).with_memory_limit(4 << 10, 64).with_checksum(fix_checksum);
    run!(|source, stats| {
        let page: Rows = (0..source.below(6)).map(|_| (source.bytes(20), source.bytes(30))).collect();
        target.check(source, stats, &page);
    });
}

#[test]
fn fuzz_envelope() {
    run!(|source, stats| {
        let mut bytes = source.bytes(60);
        bytes.insert(0, 7);
        bytes.extend([0; 4]);
        fix_checksum(&mut bytes);
        stats.count_valid();
        let mut fields = unseal(&bytes, 7).unwrap();
        // Read arbitrary field types in an arbitrary order.
        let read = loop {
            let read = match source.byte() % 5 {
                0 => fields.u8().map(drop),
                1 => fields.u32().map(drop),
                2 => fields.u64().map(drop),
                3 => fields.log_id().map(drop),
                _ => fields.optional().map(drop),
            };
            if read.is_err() || fields.is_empty() {
                break read;
            }
        };
        stats.count_damaged(read.is_ok());
        source.damage(&mut bytes);
        let _ = unseal(&bytes, 7).map(|_| ());
    });
}

#[test]
fn fuzz_record_header() {
    run!(|source, stats| {
        let (segment, offset) = (SegmentId::new(source.number(), source.number()), source.number());
        let body = source.bytes(20);
        let header = header(source, &body);
        let mut bytes = header.encode(segment, offset).to_vec();
        assert_eq!(Header::decode(segment, offset, &bytes), Some(header));
        assert!(header.matches_body(&body));
        stats.count_valid();
        source.damage(&mut bytes);
        let read = Header::decode(segment, offset, &bytes);
        assert!(read.is_none_or(|read| read.encode(segment, offset) == bytes[..HEADER_LEN]));
        stats.count_damaged(read.is_some());
    });
}

#[test]
fn fuzz_store_key() {
    run!(|source, stats| {
        let (group, generation) = (GroupId::new(source.number()), source.number());
        let (row, part) = (source.bytes(20), u16::from(source.byte()));
        let mut key = row_key(group, generation, &row, part);
        assert_eq!(parse_row_key(group, generation, &key), Some((row, part)));
        stats.count_valid();
        source.damage(&mut key);
        let read = parse_row_key(group, generation, &key);
        stats.count_damaged(read.is_some());
        if let Some((row, part)) = read {
            assert_eq!(row_key(group, generation, &row, part), key, "a key has only one encoding");
        }
        let _ = (Key::group_of(&key), Key::index_of(&key));
    });
}
