//! Damaged entries are reported, and written again when somebody has their bytes.

use crate::support::{GROUP, all, append, block, body, entry, eventually, id, small};
use crate::{open, restart_later, segment, ten_entries};
use quorate_storage::{DamagedEntry, FoundEntry, SimDisk, SimStore, Storage, StorageOptions};
use std::time::Duration;

/// A log of which nothing stays in memory.
async fn open_without_memory(disk: &SimDisk, store: &SimStore) -> Storage {
    let options = StorageOptions { window_bytes: 0, ..small() };
    Storage::open(disk.mount(), store.mount(), options).await.unwrap()
}

#[tokio::test]
async fn a_start_reports_damaged_entries_and_repairs_them_for_good() {
    let (_, _, ends) = ten_entries(1).await;
    for (index, begin) in (1..9).zip(ends) {
        let (disk, store, _) = ten_entries(1).await;
        disk.flip_bit(&segment(&disk, 1), usize::try_from(begin + 60).unwrap(), 1).unwrap();
        let storage = open(&disk, &store).await.unwrap();
        let bytes = body(1, index, 100);
        let damaged = DamagedEntry { group: GROUP, id: id(1, index), crc: crc32c::crc32c(&bytes), len: 100 };
        assert_eq!(storage.damaged(), [damaged]);
        assert_eq!(storage.find(&damaged).await.unwrap(), FoundEntry::Damaged);
        assert!(!storage.repair(&damaged, body(2, index, 100)).await.unwrap(), "these are other bytes");
        assert!(storage.repair(&damaged, bytes.clone()).await.unwrap());
        assert_eq!(storage.find(&damaged).await.unwrap(), FoundEntry::Whole(bytes));
        restart_later(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(all(&storage.group(GROUP)).await, (0..10).map(|i| entry(1, i, 100)).collect::<Vec<_>>());
        assert_eq!(storage.damaged(), []);
    }
}

#[tokio::test]
async fn rule_12_a_read_of_an_unreadable_sector_waits_for_the_repair() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_memory(&disk, &store).await;
    let group = storage.group(GROUP);
    for index in 0..100 {
        append(&group, vec![block(1, index, 400)]).await.unwrap();
    }
    let path = segment(&disk, 1);
    disk.lose_sector(&path, 4_200).unwrap();
    let reading = tokio::spawn({
        let group = group.clone();
        async move { all(&group).await }
    });
    while !reading.is_finished() {
        for damaged in storage.damaged() {
            storage.repair(&damaged, body(1, damaged.id.index, 400)).await.unwrap();
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(reading.await.unwrap(), (0..100).map(|index| block(1, index, 400)).collect::<Vec<_>>());
    assert!(storage.stats().repaired_entries > 5 && storage.failed().borrow().is_none());
    eventually("everything has left the damaged file, and the file is gone", || {
        disk.files().iter().all(|(file, ..)| *file != path)
    })
    .await;
    storage.close().await;
    restart_later(&disk, &store);
    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(all(&storage.group(GROUP)).await.len(), 100);
}

#[tokio::test(start_paused = true)]
async fn what_nobody_reads_is_verified_in_the_background() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_memory(&disk, &store).await;
    for index in 0..100 {
        append(&storage.group(GROUP), vec![entry(1, index, 400)]).await.unwrap();
    }
    disk.flip_bit(&segment(&disk, 1), 1_000, 0).unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while storage.damaged().is_empty() {
        assert!(tokio::time::Instant::now() < deadline, "the damage was not found");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(storage.stats().verified_bytes > 0 && storage.stats().damaged_entries == 1);
}

#[tokio::test]
async fn of_a_log_that_was_closed_the_last_write_is_never_taken_for_a_torn_one() {
    let (disk, store) = (SimDisk::new(1), SimStore::new(1));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
    let end = usize::try_from(storage.stats().log_bytes).unwrap();
    storage.close().await;
    restart_later(&disk, &store);
    disk.flip_bit(&segment(&disk, 1), end - 20, 1).unwrap();
    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(storage.group(GROUP).last(), Some(id(1, 0)), "a confirmed entry was cut off");
    assert_eq!(storage.damaged().len(), 1);
}

#[tokio::test]
async fn damaged_file_is_not_reused_after_a_restart() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open_without_memory(&disk, &store).await;
    for index in 0..50 {
        append(&storage.group(GROUP), vec![entry(1, index, 400)]).await.unwrap();
    }
    eventually("the first segment has its index", || {
        disk.files().iter().any(|(file, ..)| file.ends_with(".idx"))
    })
    .await;
    disk.lose_sector(&segment(&disk, 1), 4_200).unwrap();
    storage.group(GROUP).verify_after(None).await.unwrap();
    for damaged in storage.damaged() {
        assert!(storage.repair(&damaged, body(1, damaged.id.index, 400)).await.unwrap());
    }
    storage.close().await;
    restart_later(&disk, &store);

    let storage = open(&disk, &store).await.unwrap();
    storage.group(GROUP).purge(id(1, 49)).await.unwrap();
    eventually("the damaged segment is retired", || storage.stats().retired_segments > 0).await;
    assert!(disk.files().iter().all(|(file, ..)| !file.ends_with("spare-0000000000000001")));
}
