//! Fuzz targets for whole files: log segments, segment indexes, snapshots and checksummed files. Also covers the rows
//! of a group in the row store.
//!
//! Each target damages generated data and reads it back, which must not panic. Most targets sometimes recompute the
//! checksum, so that the damage reaches the decoder.

use super::records::{header, metadata};
use super::{block_on, fix_checksum};
use crate::disk::{Disk, SimDisk};
use crate::error::io;
use crate::file::{read_checked, replace_checked};
use crate::group_rows::GroupRows;
use crate::log::index;
use crate::log::record::{Header, Kind, SegmentStart, put};
use crate::log::scan::{Scan, ScannedRecord};
use crate::log::segment::{SegmentId, index_path};
use crate::options::StorageOptions;
use crate::snapshot::{self, Row, StoredSnapshot};
use crate::storage::Storage;
use crate::store::{SimStore, row_key};
use bytes::Bytes;
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_types::{GroupId, LogId, Parts};
use std::time::Duration;

const GROUP: GroupId = GroupId::new(1);

/// Replaces the content of a file.
async fn write_file(disk: &dyn Disk, path: &str, bytes: Vec<u8>) {
    let file = disk.open(path, true).await.unwrap();
    file.truncate(0).await.unwrap();
    file.write_at(0, bytes.into()).await.map_err(io("writing", path)).unwrap();
}

/// Generates a segment. Most records have consistent write numbers and indexes, but one in eight has arbitrary ones.
fn segment_of(source: &mut Source<'_>, segment: SegmentId) -> Vec<u8> {
    let number = segment.number;
    let mut parts = Parts::default();
    let (mut index, mut write_number) = (0, 1);
    let start = SegmentStart { previous: (number > 1).then_some((number - 1, source.number())) };
    let start = Bytes::from(start.encode());
    let first = Header {
        kind: Kind::SegmentStart,
        group: GroupId::SYSTEM,
        id: LogId::default(),
        has_block: false,
        len: u32::try_from(start.len()).unwrap(),
        body_crc: crc32c::crc32c(&start),
        write_number,
        ends_write: true,
    };
    put(&mut parts, segment, 0, &first, &start);
    for _ in 0..source.below(6) {
        let arbitrary = source.one_in(8);
        let body = if source.boolean() { metadata(source).encode() } else { source.bytes(40) };
        let mut header = header(source, &body);
        if !arbitrary {
            write_number += u32::from(source.boolean());
            (header.write_number, header.ends_write) = (write_number, true);
            header.id = LogId { term: 1, index };
            index += u64::from(matches!(header.kind, Kind::Entry));
        }
        put(&mut parts, segment, 0, &header, &Bytes::from(body));
    }
    parts.concat().to_vec()
}

/// Opening arbitrary segment files either succeeds or returns an error. Reading an opened log does not panic.
#[test]
fn fuzz_log() {
    let options = StorageOptions {
        segment_bytes: 16 << 10,
        cache_bytes: 8 << 10,
        write_bytes_max: 4 << 10,
        zero_ahead_bytes: 8 << 10,
        spare_segments: 1,
        verify_every: Duration::from_secs(1),
    };
    run!(|source, stats| block_on(async {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        mount.create_dir("log").await.unwrap();
        for number in 1..=1 + source.number() % 2 {
            let segment = SegmentId::new(number, source.number());
            let mut bytes = segment_of(source, segment);
            if source.boolean() {
                source.damage(&mut bytes);
            }
            bytes.resize(bytes.len().next_multiple_of(64), 0);
            write_file(&*mount, &segment.path(), bytes).await;
        }
        let store = SimStore::new(1);
        let opened = Storage::open(disk.mount(), store.mount(), options.clone()).await;
        stats.count_valid();
        stats.count_damaged(opened.is_ok());
        let Ok(storage) = opened else { return };
        for id in storage.groups() {
            let group = storage.group(id);
            let _ = (group.vote(), group.purged(), group.held_blocks(u64::MAX));
            if let Some(last) = group.last() {
                let _ = group.read(group.first(), last.index + 1, 1 << 20).await;
            }
        }
        storage.close().await;
    }));
}

/// Decoding a damaged index allocates memory only in proportion to the size of the index.
#[test]
fn fuzz_segment_index() {
    run!(|source, stats| block_on(async {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        mount.create_dir("log").await.unwrap();
        let record = |source: &mut Source<'_>| {
            let body = Bytes::from(source.bytes(20));
            ScannedRecord { header: header(source, &body), offset: source.number(), body, is_damaged: false }
        };
        let records: Vec<ScannedRecord> = (0..source.below(5)).map(|_| record(source)).collect();
        let count = records.len();
        let segment = SegmentId::new(3, source.number());
        index::write(&*mount, segment, &Scan::of_sealed(records, source.number(), 9)).await.unwrap();
        let mut bytes = read_checked(&*mount, &index_path(3)).await.unwrap().unwrap();
        assert_eq!(index::decode(segment, &bytes).map(|scan| scan.records.len()), Ok(count));
        stats.count_valid();
        source.damage(&mut bytes);
        for has_valid_checksum in [false, true] {
            if has_valid_checksum {
                fix_checksum(&mut bytes);
            }
            let (read, peak) = peak_bytes(|| index::decode(segment, &bytes));
            stats.count_damaged(read.is_ok());
            assert!(peak <= (1 << 10) + 64 * bytes.len(), "{peak} bytes for {}", bytes.len());
        }
    }));
}

#[test]
fn fuzz_checked_file() {
    run!(|source, stats| block_on(async {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        let content = source.bytes(60);
        replace_checked(&*mount, "identity", &content).await.unwrap();
        let file = mount.open("identity", false).await.unwrap();
        let mut bytes = file.read_at(0, 1 << 10).await.unwrap().to_vec();
        assert_eq!(read_checked(&*mount, "identity").await.unwrap(), Some(content));
        stats.count_valid();
        source.damage(&mut bytes);
        if source.boolean() {
            fix_checksum(&mut bytes);
        }
        write_file(&*mount, "identity", bytes).await;
        stats.count_damaged(read_checked(&*mount, "identity").await.is_ok());
    }));
}

fn snapshot_of(source: &mut Source<'_>) -> StoredSnapshot {
    let row = |source: &mut Source<'_>| Row { key: source.bytes(9), value: source.bytes(30).into() };
    StoredSnapshot {
        last: LogId { term: source.number(), index: source.number().min(u64::MAX - 1) },
        meta: source.bytes(20),
        rows: (0..source.below(5)).map(|_| row(source)).collect(),
        live_blocks: (0..source.below(5)).map(|_| source.number()).collect(),
    }
}

/// Damages one frame of a snapshot file, and then fixes its length and checksum. Sometimes removes the frame instead.
fn damage_frame(source: &mut Source<'_>, bytes: &mut Vec<u8>) {
    let mut frames = Vec::new();
    let mut rest = &bytes[..];
    while let Some((len, after)) = rest.split_first_chunk::<4>() {
        let (frame, after) = after.split_at(u32::from_le_bytes(*len) as usize);
        frames.push(frame.to_vec());
        rest = after;
    }
    let at = source.below(frames.len());
    source.damage(&mut frames[at]);
    fix_checksum(&mut frames[at]);
    if source.one_in(4) {
        drop(frames.remove(at));
    }
    let len = |frame: &Vec<u8>| u32::try_from(frame.len()).unwrap().to_le_bytes().to_vec();
    *bytes = frames.iter().flat_map(|frame| [len(frame), frame.clone()].concat()).collect();
}

/// If a damaged snapshot is accepted, writing it and reading it again returns the same snapshot.
#[test]
fn fuzz_snapshot_file() {
    run!(|source, stats| block_on(async {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        snapshot::prepare(&*mount).await.unwrap();
        let written = snapshot_of(source);
        snapshot::write(&*mount, GROUP, &written).await.unwrap();
        assert_eq!(snapshot::newest(&*mount, GROUP).await.unwrap().as_ref(), Some(&written));
        stats.count_valid();
        let (path, len, _) = disk.files().into_iter().find(|(path, ..)| path.ends_with(".snap")).unwrap();
        let file = mount.open(&path, false).await.unwrap();
        let mut bytes = file.read_at(0, usize::try_from(len).unwrap()).await.unwrap().to_vec();
        if source.boolean() {
            source.damage(&mut bytes);
        } else {
            damage_frame(source, &mut bytes);
        }
        write_file(&*mount, &path, bytes).await;
        let read = snapshot::newest(&*mount, GROUP).await.unwrap();
        stats.count_damaged(read.is_some());
        if let Some(read) = read {
            snapshot::write(&*mount, GROUP, &read).await.unwrap();
            assert_eq!(snapshot::newest(&*mount, GROUP).await.unwrap(), Some(read));
        }
    }));
}

/// Reads the rows of a group after one value in the store was damaged. Some rows are large enough to span several
/// values.
#[test]
fn fuzz_store_rows() {
    run!(|source, stats| block_on(async {
        let store = SimStore::new(1).mount().open().await.unwrap();
        let mut group_rows = GroupRows::with_generation(3);
        let mut changes = Vec::new();
        for at in 0..=source.below(4) {
            let size = if source.one_in(4) { 150_000 } else { source.below(20) };
            let value = vec![source.byte(); size];
            changes.extend(group_rows.row_changes(GROUP, &[u8::try_from(at).unwrap(); 3], Some(&value)));
        }
        store.apply(changes.clone()).await.unwrap();
        assert!(group_rows.read_rows(&*store, GROUP, |_| true).await.is_ok());
        stats.count_valid();
        let at = source.below(changes.len());
        let (key, value) = changes.swap_remove(at);
        let mut value = value.unwrap_or_default();
        source.damage(&mut value);
        if source.boolean() {
            fix_checksum(&mut value);
        }
        let other = row_key(GROUP, 3, &[source.byte() % 5; 3], u16::from(source.byte() % 4));
        let target_key = if source.one_in(4) { other } else { key };
        if store.apply(vec![(target_key, Some(value))]).await.is_err() {
            // The damage made the value too large for the store.
            return;
        }
        stats.count_damaged(group_rows.read_rows(&*store, GROUP, |_| true).await.is_ok());
    }));
}
