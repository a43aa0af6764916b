//! Tests that the files and the row store keep their released formats.

use crate::departed_groups::{self, DepartedGroup, DepartedGroups};
use crate::group_rows::{self, GroupRows};
use crate::log::end_file::{self, LogExtent};
use crate::log::index;
use crate::log::record::{self, GroupMetadata, HEADER_LEN, Header, Kind, Location, SegmentStart};
use crate::log::scan::{Scan, ScannedRecord};
use crate::log::segment::SegmentId;
use crate::store::pages::{self, Page};
use crate::store::{Key, Pair};
use crate::{Disk, Row, SimDisk, SimStore, StoredSnapshot, file, snapshot};
use bytes::Bytes;
use quorate_fuzz::frozen_format;
use quorate_types::{GroupId, LogId, Parts};

const GROUP: GroupId = GroupId::new(3);
const LAST: LogId = LogId { term: 2, index: 9 };
const SEGMENT: SegmentId = SegmentId { number: 5, salt: 0xa1b2_c3d4_e5f6 };
const START: SegmentStart = SegmentStart { previous: Some((4, 4_096)) };
const EXTENT: LogExtent = LogExtent { end: Location { segment: 5, offset: 640 }, retired_segments: 2 };

const INDEX_PATH: &str = "log/0000000000000005.idx";
const SNAPSHOT_PATH: &str = "snapshots/0000000000000003-0000000000000009-0000000000000002.snap";

/// Runs `work` on a disk that has only its directories.
fn on_disk<T>(work: impl AsyncFnOnce(&dyn Disk) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();

    runtime.block_on(async {
        let disk = SimDisk::new(1).mount();
        disk.create_dir("log").await.unwrap();
        disk.create_dir("snapshots").await.unwrap();
        work(&*disk).await
    })
}

/// The content of the file `path` after `write` has run.
fn written<T>(path: &str, write: impl AsyncFnOnce(&dyn Disk) -> crate::error::Result<T>) -> Vec<u8> {
    on_disk(async |disk| {
        write(disk).await.unwrap();
        disk.open(path, false).await.unwrap().read_at(0, 1 << 16).await.unwrap().to_vec()
    })
}

/// Runs `read` on a disk whose file `path` has this content.
fn with_file<T>(path: &str, content: &[u8], read: impl AsyncFnOnce(&dyn Disk) -> T) -> T {
    on_disk(async |disk| {
        file::replace(disk, path, Bytes::copy_from_slice(content)).await.unwrap();
        read(disk).await
    })
}

frozen_format!(
    checked_file,
    write: || written("name", async |disk| file::replace_checked(disk, "name", b"content").await),
    read: |bytes| {
        let content = with_file("name", bytes, async |disk| file::read_checked(disk, "name").await);
        assert_eq!(content.unwrap().unwrap(), b"content");
    },
);

frozen_format!(
    log_end,
    write: || written("log-end", async |disk| end_file::EndFile::create(disk, EXTENT).await),
    read: |bytes| {
        let extent = with_file("log-end", bytes, async |disk| LogExtent::read(disk).await);
        assert_eq!(extent.unwrap(), Some(EXTENT));
    },
);

fn departed() -> DepartedGroups {
    let voter = DepartedGroup { vote: Some(b"vote".to_vec()), last: Some(LAST) };

    [(GROUP, voter), (GroupId::new(4), DepartedGroup::default())].into()
}

frozen_format!(
    departed_groups_file,
    write: || written("departed-groups", async |disk| departed_groups::write(disk, &departed()).await),
    read: |bytes| {
        let groups = with_file("departed-groups", bytes, async |disk| departed_groups::open(disk).await);
        assert_eq!(groups.unwrap(), departed());
    },
);

fn metadata() -> GroupMetadata {
    GroupMetadata {
        purged: Some(LogId { term: 1, index: 6 }),
        last: Some(LAST),
        vote: Some(b"vote".to_vec()),
        last_install: Some(Location { segment: 4, offset: 96 }),
    }
}

/// One record of each kind, at consecutive offsets.
fn records() -> Vec<ScannedRecord> {
    use Kind::{Entry, Install, Noop, Purge, Received, Relocated, Remove, SegmentEnd, State, Truncate, Vote};

    let mut bodies = vec![(Kind::SegmentStart, START.encode()), (Vote, b"vote".to_vec())];
    bodies.extend([State, Truncate, Purge, Install, Remove].map(|kind| (kind, metadata().encode())));
    bodies.extend([Entry, Relocated, Received].map(|kind| (kind, b"entry".to_vec())));
    bodies.extend([Noop, SegmentEnd].map(|kind| (kind, Vec::new())));

    let mut records = Vec::new();
    let mut offset = 0;
    for (kind, body) in bodies {
        let header = Header {
            has_block: kind.has_entry(),
            write_number: 7,
            ends_write: kind == SegmentEnd,
            ..Header::new(kind, GROUP, LAST, &body)
        };

        records.push(ScannedRecord { header, offset, body: body.into(), is_damaged: false });
        offset += header.size();
    }
    records
}

frozen_format!(
    log_records,
    write: || {
        let mut parts = Parts::default();
        for ScannedRecord { header, body, .. } in records() {
            record::put(&mut parts, SEGMENT, 0, &header, &body);
        }
        parts.concat().to_vec()
    },
    read: |bytes| {
        let records = records();
        for ScannedRecord { header, offset, .. } in &records {
            let stored = &bytes[usize::try_from(*offset).unwrap()..];
            assert_eq!(Header::decode(SEGMENT, *offset, stored), Some(*header));
            assert!(header.matches_body(&stored[HEADER_LEN..][..header.len as usize]));
        }

        assert_eq!(SEGMENT.path(), "log/0000000000000005-a1b2c3d4e5f6.seg");
        assert_eq!(SegmentStart::decode(&records[0].body), Ok(START));
        assert_eq!(GroupMetadata::decode(&records[2].body), Ok(metadata()));
    },
);

frozen_format!(
    segment_index,
    write: || {
        let scan = Scan::of_sealed(records(), 2_048, 7);
        written(INDEX_PATH, async |disk| index::write(disk, SEGMENT, &scan).await)
    },
    read: |bytes| {
        let scan = with_file(INDEX_PATH, bytes, async |disk| index::read(disk, SEGMENT).await);
        let scan = scan.unwrap().unwrap();
        let place = |record: &ScannedRecord| (record.offset, record.header);

        assert_eq!((scan.end, scan.write_number), (2_048, 7));
        assert!(scan.records.iter().map(place).eq(records().iter().map(place)));
        assert_eq!(GroupMetadata::decode(&scan.records[2].body), Ok(metadata()));
    },
);

fn state() -> StoredSnapshot {
    let row = |key: &[u8]| Row { key: key.to_vec(), value: Bytes::from_static(b"value") };

    StoredSnapshot {
        last: LAST,
        meta: b"meta".to_vec(),
        rows: vec![row(b"a\0b"), row(b"c")],
        live_blocks: vec![4, 8],
    }
}

frozen_format!(
    snapshot_file,
    write: || written(SNAPSHOT_PATH, async |disk| snapshot::write(disk, GROUP, &state()).await),
    read: |bytes| {
        let newest = with_file(SNAPSHOT_PATH, bytes, async |disk| snapshot::newest(disk, GROUP).await);
        assert_eq!(newest.unwrap(), Some(state()));
    },
);

/// Every kind of key and value of the row store, after the install of [`state`].
async fn stored_pairs() -> Vec<Pair> {
    let store = SimStore::new(1).mount().open().await.unwrap();
    let mut rows = GroupRows::write_generation(&*store, GROUP, 6, &state()).await.unwrap();
    rows.installed = Some(LogId { term: 1, index: 6 });

    let mut changes = rows.commit_changes(GROUP, &state().live_blocks);
    changes.extend([Key::Complete, Key::Removed(GroupId::new(4))].map(|key| (key.encode(), Some(vec![1]))));
    store.apply(changes).await.unwrap();

    store.scan(Vec::new(), vec![u8::MAX], usize::MAX).await.unwrap()
}

async fn read_state(pairs: Vec<Pair>) -> StoredSnapshot {
    let store = SimStore::new(1).mount().open().await.unwrap();
    store.apply(pairs.into_iter().map(|(key, value)| (key, Some(value))).collect()).await.unwrap();

    let mut group_rows = GroupRows::load(&*store, GROUP).await.unwrap().unwrap();
    StoredSnapshot {
        rows: group_rows.read_rows(&*store, GROUP, |_| true).await.unwrap(),
        last: group_rows.applied.unwrap(),
        meta: group_rows.meta.unwrap(),
        live_blocks: group_rows::live_blocks(&*store, GROUP).await.unwrap().into_iter().collect(),
    }
}

frozen_format!(
    page_of_group_rows,
    write: || {
        let pairs = on_disk(async |_| stored_pairs().await);
        pages::encode(&Vec::from_iter(pairs.iter().map(|(key, value)| (&key[..], &value[..]))))
    },
    read: |bytes| {
        let pairs = Page::decode(bytes).unwrap().copy_rows();
        assert_eq!(on_disk(async |_| read_state(pairs).await), state());
    },
);
