//! Tests that damaged entries are reported, and are rewritten when their bytes are supplied.

use super::{cut_power, open, segment, ten_entries};
use crate::support::{GROUP, append, block, body, entry, eventually, id, read_all, small_options};
use quorate_storage::{DamagedEntry, FoundEntry, SimDisk, SimStore, Storage, StorageOptions};
use std::time::Duration;

/// Opens the storage without an entry cache, so that every read uses the disk.
async fn open_without_cache(disk: &SimDisk, store: &SimStore) -> Storage {
    let options = StorageOptions { cache_bytes: 0, ..small_options() };
    Storage::open(disk.mount(), store.mount(), options).await.unwrap()
}

#[tokio::test]
async fn damaged_entry_is_reported_at_start_and_repair_is_durable() {
    let (_, _, ends) = ten_entries(1).await;
    for (index, begin) in (1..9).zip(ends) {
        let (disk, store, _) = ten_entries(1).await;
        disk.flip_bit(&segment(&disk, 1), usize::try_from(begin + 60).unwrap(), 1).unwrap();
        let storage = open(&disk, &store).await.unwrap();
        let bytes = body(1, index, 100);
        let damaged = DamagedEntry { group: GROUP, id: id(1, index), crc: crc32c::crc32c(&bytes), len: 100 };
        assert_eq!(storage.log().damaged(), [damaged]);
        assert_eq!(storage.find(&damaged).await.unwrap(), FoundEntry::Damaged);
        assert!(
            !storage.log().repair(&damaged, body(2, index, 100)).await.unwrap(),
            "wrong bytes were accepted"
        );
        assert!(storage.log().repair(&damaged, bytes.clone()).await.unwrap());
        assert_eq!(storage.find(&damaged).await.unwrap(), FoundEntry::Intact(bytes));
        cut_power(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(
            read_all(&storage.group(GROUP)).await,
            (0..10).map(|i| entry(1, i, 100)).collect::<Vec<_>>()
        );
        assert_eq!(storage.log().damaged(), []);
    }
}

#[tokio::test]
async fn rule_12_a_read_of_an_unreadable_sector_waits_for_the_repair() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_cache(&disk, &store).await;
    let group = storage.group(GROUP);
    for index in 0..100 {
        append(&group, vec![block(1, index, 400)]).await.unwrap();
    }
    let path = segment(&disk, 1);
    disk.lose_sector(&path, 4_200).unwrap();
    let reading = tokio::spawn({
        let group = group.clone();
        async move { read_all(&group).await }
    });
    while !reading.is_finished() {
        for damaged in storage.log().damaged() {
            storage.log().repair(&damaged, body(1, damaged.id.index, 400)).await.unwrap();
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(reading.await.unwrap(), (0..100).map(|index| block(1, index, 400)).collect::<Vec<_>>());
    assert!(storage.stats().repaired_entries > 5 && storage.failed().borrow().is_none());
    eventually("the damaged segment is emptied and deleted", || {
        disk.files().iter().all(|(file, ..)| *file != path)
    })
    .await;
    storage.close().await;
    cut_power(&disk, &store);
    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(read_all(&storage.group(GROUP)).await.len(), 100);
}

#[tokio::test(start_paused = true)]
async fn verifier_finds_damage_in_unread_entries() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_cache(&disk, &store).await;
    for index in 0..100 {
        append(&storage.group(GROUP), vec![entry(1, index, 400)]).await.unwrap();
    }
    disk.flip_bit(&segment(&disk, 1), 1_000, 0).unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while storage.log().damaged().is_empty() {
        assert!(tokio::time::Instant::now() < deadline, "the damage was not found");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(storage.stats().verified_bytes > 0 && storage.stats().damaged_entries == 1);
}

#[tokio::test]
async fn last_write_before_clean_shutdown_is_not_treated_as_torn() {
    let (disk, store) = (SimDisk::new(1), SimStore::new(1));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
    let end = usize::try_from(storage.stats().log_bytes).unwrap();
    storage.close().await;
    cut_power(&disk, &store);
    disk.flip_bit(&segment(&disk, 1), end - 20, 1).unwrap();
    let storage = open(&disk, &store).await.unwrap();
    storage.group(GROUP).verify_after(None).await.unwrap();
    assert_eq!(storage.group(GROUP).last(), Some(id(1, 0)), "a confirmed entry was discarded");
    assert_eq!(storage.log().damaged().len(), 1);
}

#[tokio::test]
async fn damaged_file_is_not_reused_after_a_restart() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_cache(&disk, &store).await;
    for index in 0..50 {
        append(&storage.group(GROUP), vec![entry(1, index, 400)]).await.unwrap();
    }
    eventually("the first segment has its index", || {
        disk.files().iter().any(|(file, ..)| file.ends_with(".idx"))
    })
    .await;
    disk.lose_sector(&segment(&disk, 1), 4_200).unwrap();
    storage.group(GROUP).verify_after(None).await.unwrap();
    for damaged in storage.log().damaged() {
        assert!(storage.log().repair(&damaged, body(1, damaged.id.index, 400)).await.unwrap());
    }
    storage.close().await;
    cut_power(&disk, &store);

    let storage = open(&disk, &store).await.unwrap();
    storage.group(GROUP).purge(id(1, 49)).await.unwrap();
    eventually("the damaged segment is retired", || storage.stats().retired_segments > 0).await;
    assert!(disk.files().iter().all(|(file, ..)| !file.ends_with("spare-0000000000000001")));
}
