//! Tests that an intact file with a newer number is refused, and that the same number with a wrong checksum is only damage.

use super::*;
use crate::envelope::Encoder;
use crate::log::record::put;
use crate::log::segment::{ACTIVE_INDEX, index_path};
use crate::store::Key;
use crate::{OpenError, OpenStore, STORE_DIR, SimDisk, SimStore, SledStore, Storage, StorageOptions};
use quorate_types::{GroupId, LogId, Parts};
use std::sync::Arc;

const NEWER: u8 = 9;
const GROUP: GroupId = GroupId::new(1);

/// An envelope with a newer number, and with the length of a slot of `log-end`.
fn newer_envelope() -> Vec<u8> {
    Encoder::new(NEWER).u64(1).u64(2).u64(3).seal()
}

/// The path and the content of each kind of file.
fn newer_files() -> Vec<(String, Vec<u8>)> {
    let envelope = newer_envelope();
    let checked = Encoder::new(1).bytes(&envelope).seal();
    let frame = [&u32::try_from(envelope.len()).unwrap().to_le_bytes()[..], &envelope].concat();

    let segment = SegmentId::new(1, 7);
    let header = Header::new(Kind::SegmentStart, GroupId::SYSTEM, LogId::default(), &envelope);
    let mut record = Parts::default();
    put(&mut record, segment, 0, &header, &envelope.clone().into());

    vec![
        (DAMAGED_MARKER.to_owned(), envelope.clone()),
        (STORE_BROKEN_MARKER.to_owned(), envelope.clone()),
        (DEPARTED_GROUPS_FILE.to_owned(), checked.clone()),
        (END_FILE.to_owned(), envelope),
        (index_path(1), checked.clone()),
        (ACTIVE_INDEX.to_owned(), checked),
        (segment.path(), record.concat().to_vec()),
        (snapshot::path(GROUP, LogId::default()), frame),
    ]
}

#[tokio::test]
async fn newer_file_is_refused_unless_it_is_damaged() {
    for (path, content) in newer_files() {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        mount.create_dir(log::DIR).await.unwrap();
        mount.create_dir(snapshot::DIR).await.unwrap();
        file::replace(&*mount, &path, content.clone().into()).await.unwrap();

        let refused = check_formats(&*mount).await.unwrap_err();
        assert_eq!((&refused.path, &refused.reason[..]), (&path, "it has format 9"));

        disk.flip_bit(&path, content.len() - 8, 0).unwrap();
        check_formats(&*mount).await.unwrap();
    }
}

async fn open(disk: &SimDisk, opener: &Arc<dyn OpenStore>) -> Result<Storage, OpenError> {
    Storage::open(disk.mount(), Arc::clone(opener), StorageOptions::default()).await
}

async fn assert_store_is_refused(disk: &SimDisk, opener: &Arc<dyn OpenStore>) {
    let Err(OpenError::Newer(refused)) = open(disk, opener).await else { panic!("the store is not refused") };

    assert_eq!((&refused.path[..], &refused.reason[..]), (STORE_DIR, "it has format 9"));
    assert_eq!(opener.count_aside().await.unwrap(), 0);
}

#[tokio::test]
async fn row_store_with_newer_group_rows_is_not_rebuilt() {
    let disk = SimDisk::new(1);
    let opener = SimStore::new(1).mount();
    open(&disk, &opener).await.unwrap().close().await;

    let store = opener.open().await.unwrap();
    store.apply(vec![(Key::Applied(GROUP).encode(), Some(newer_envelope()))]).await.unwrap();
    store.close().await.unwrap();

    assert_store_is_refused(&disk, &opener).await;
}

#[tokio::test]
async fn row_store_with_a_newer_page_is_not_rebuilt() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(STORE_DIR);
    let disk = SimDisk::new(1);
    let opener = SledStore::at(&path);
    open(&disk, &opener).await.unwrap().close().await;

    crate::store::overwrite_pages(&path, &newer_envelope());

    assert_store_is_refused(&disk, &opener).await;
}
