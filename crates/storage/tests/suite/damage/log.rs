//! Tests of opening a damaged log. A torn last write is discarded, and an invalid record before it is treated as
//! damage.

use super::{cut_power, open, segment, ten_entries};
use crate::support::{GROUP, append, entry, eventually, id, read_all};
use quorate_storage::{OpenError, Record, SimDisk, SimStore, StorageError};
use std::time::Duration;

#[tokio::test]
async fn damage_to_the_last_write_is_not_taken_for_a_torn_write() {
    let (disk, store, end) = killed_with_two_segments().await;
    disk.flip_bit(&segment(&disk, 2), end - 20, 2).unwrap();

    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(storage.group(GROUP).last(), Some(id(1, 49)), "a confirmed entry was discarded");
    assert_eq!(storage.log().damaged().len(), 1);
}

/// Writes 50 entries and kills the process. Also returns the end offset of the second segment.
async fn killed_with_two_segments() -> (SimDisk, SimStore, usize) {
    let (disk, store) = (SimDisk::new(1), SimStore::new(1));
    let storage = open(&disk, &store).await.unwrap();
    for index in 0..50 {
        append(&storage.group(GROUP), vec![entry(1, index, 400)]).await.unwrap();
    }
    disk.kill();
    store.crash();

    let newest = segment(&disk, 2);
    let (_, _, last_write) = disk.files().into_iter().find(|(path, ..)| *path == newest).unwrap();
    (disk, store, usize::try_from(last_write).unwrap() + RECORD_BYTES)
}

/// The size of a record with a body of 400 bytes.
const RECORD_BYTES: usize = 448;

#[tokio::test]
async fn every_loss_of_a_part_of_the_log_is_detected_at_every_start() {
    for loss in [
        "none",
        "last write",
        "last sector",
        "all records",
        "newest segment",
        "oldest segment",
        "log",
        "log-end",
    ] {
        let (disk, store, end) = killed_with_two_segments().await;
        let newest = segment(&disk, 2);
        match loss {
            "none" => {}
            "last write" => disk.truncate_file(&newest, end - RECORD_BYTES).unwrap(),
            "last sector" => disk.zero_sector(&newest, end - RECORD_BYTES).unwrap(),
            "all records" => disk.truncate_file(&newest, 0).unwrap(),
            "newest segment" => disk.delete(&newest),
            "oldest segment" => disk.delete(&segment(&disk, 1)),
            path => disk.delete(path),
        }

        for _ in 0..2 {
            let is_damaged = open(&disk, &store).await.is_err_and(|error| error.is_damage());
            assert_eq!(is_damaged, loss != "none", "{loss}");
            cut_power(&disk, &store);
        }
    }
}

#[tokio::test]
async fn bad_sector_in_the_end_file_is_damage_only_in_the_live_slot() {
    for page in 0..3 {
        let (disk, store, _) = killed_with_two_segments().await;
        disk.lose_sector("log-end", page * 4_096).unwrap();

        let opened = open(&disk, &store).await;
        if page == 2 {
            assert!(opened.is_err_and(|error| error.is_damage()));
        } else {
            assert_eq!(read_all(&opened.unwrap().group(GROUP)).await.len(), 50);
        }
    }
}

#[tokio::test]
async fn bad_sector_in_the_newest_segment_fails_only_the_reads_of_its_entries() {
    let (disk, store, _) = killed_with_two_segments().await;
    open(&disk, &store).await.unwrap().close().await;
    disk.zero_sector(&segment(&disk, 2), 1_100).unwrap();

    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    group.verify_after(None).await.unwrap();
    let damaged = storage.log().damaged();
    assert_eq!(damaged.len(), 3, "the sector overlaps three records");

    storage.log().mark_lost(&damaged[0]);
    assert!(matches!(group.entry(damaged[0].id.index).await, Err(StorageError::Lost { .. })));
    assert!(group.entry(49).await.unwrap().is_some());
}

#[tokio::test]
async fn destroyed_header_before_last_write_fails_open() {
    let (_, _, ends) = ten_entries(1).await;
    for begin in &ends[..8] {
        for offset in [0, 4, 17, 20, 40] {
            let (disk, store, _) = ten_entries(1).await;
            let at = usize::try_from(begin + offset).unwrap();
            disk.flip_bit(&segment(&disk, 1), at, 1).unwrap();
            disk.flip_bit(&segment(&disk, 1), at + 1, 1).unwrap();
            // The open must fail, because the destroyed record could have been a vote.
            let error = open(&disk, &store).await.map(|_| ()).unwrap_err();
            assert!(matches!(error, OpenError::Storage(StorageError::Corrupt { .. })), "{at}: {error}");
            assert!(error.is_damage());
        }
    }
}

/// Returns the number of entries whose bytes are intact anywhere in the first segment.
async fn count_on_disk(disk: &SimDisk, entries: &[Record]) -> usize {
    let file = disk.mount().open(&segment(disk, 1), false).await.unwrap();
    let bytes = file.read_at(0, 8 << 10).await.unwrap();
    entries
        .iter()
        .filter(|entry| bytes.windows(entry.bytes.len()).any(|found| *found == entry.bytes[..]))
        .count()
}

#[tokio::test(start_paused = true)]
async fn remains_of_torn_write_never_reappear() {
    let mut torn = 0;
    for seed in 0..200 {
        let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
        let storage = open(&disk, &store).await.unwrap();
        let mut expected = vec![entry(1, 0, 100)];
        append(&storage.group(GROUP), expected.clone()).await.unwrap();
        // Let the background tasks become idle, so that the next disk operation is the write.
        tokio::time::sleep(Duration::from_millis(10)).await;
        // One write of many sectors. The power is cut between the write and its sync.
        let unsynced: Vec<Record> = (1..9).map(|index| entry(1, index, 400)).collect();
        disk.cut_power_after(1);
        append(&storage.group(GROUP), unsynced.clone()).await.unwrap_err();
        cut_power(&disk, &store);
        torn += usize::from((1..unsynced.len()).contains(&count_on_disk(&disk, &unsynced).await));
        for term in 2..5 {
            let storage = open(&disk, &store).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let group = storage.group(GROUP);
            let found = read_all(&group).await;
            if term == 2 {
                // The first start may keep a prefix of the write. No later start may find more of it.
                expected.extend(unsynced.iter().take(found.len().saturating_sub(1)).cloned());
            }
            assert_eq!(found, expected, "seed {seed}");
            // The entry has the size of the torn ones, so that it ends where one of them may still begin.
            let next = entry(term, found.len() as u64, 400);
            append(&group, vec![next.clone()]).await.unwrap();
            expected.push(next);
            assert_eq!(read_all(&group).await, expected, "seed {seed}");
            storage.close().await;
            cut_power(&disk, &store);
        }
    }
    assert!(torn > 0, "no seed kept part of a torn write, so the test proves nothing");
}

#[tokio::test]
async fn old_records_in_reused_segment_are_invalid() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let mut recycled = false;
    for round in 0..6 {
        let storage = open(&disk, &store).await.unwrap();
        let group = storage.group(GROUP);
        let from = group.last().map_or(0, |last| last.index + 1);
        for index in from..from + 100 {
            append(&group, vec![entry(1, index, 400)]).await.unwrap();
            if index % 10 == 9 {
                group.purge(id(1, index)).await.unwrap();
            }
        }
        eventually("old segments are retired", || storage.stats().segments <= 2).await;
        recycled |= storage.stats().spare_segments > 0;
        append(&group, vec![entry(1, from + 100, 10)]).await.unwrap();
        let last = group.last();
        if round % 2 == 0 {
            storage.close().await;
        }
        cut_power(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(storage.group(GROUP).last(), last, "round {round}");
        storage.close().await;
        cut_power(&disk, &store);
    }
    assert!(recycled);
}

#[tokio::test]
async fn unreadable_header_in_the_last_write_is_damage() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 5_000)]).await.unwrap();
    storage.group(GROUP).save_vote(vec![9]).await.unwrap();
    let end = storage.stats().log_bytes;
    cut_power(&disk, &store);
    disk.lose_sector(&segment(&disk, 1), end - 1).unwrap();
    assert!(open(&disk, &store).await.is_err_and(|error| error.is_damage()), "a vote was forgotten");
}

#[tokio::test]
async fn unreadable_entry_in_the_last_write_waits_for_its_repair_over_restarts() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 1, 9_000)]).await.unwrap();
    cut_power(&disk, &store);
    disk.lose_sector(&segment(&disk, 1), 5_000).unwrap();
    for round in 0..3 {
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(
            storage.group(GROUP).last(),
            Some(id(1, 1)),
            "round {round}: a confirmed entry was discarded"
        );
        assert_eq!(storage.log().damaged().len(), 1);
        disk.kill();
        store.crash();
    }
}

#[tokio::test(start_paused = true)]
async fn damage_in_the_last_write_of_an_idle_log_is_not_taken_for_a_torn_write() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
    let end = usize::try_from(storage.stats().log_bytes).unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let syncs = disk.syncs();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(disk.syncs(), syncs, "an idle log keeps writing");
    cut_power(&disk, &store);
    disk.flip_bit(&segment(&disk, 1), end - 20, 1).unwrap();
    disk.delete("log/active.idx");
    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(storage.group(GROUP).last(), Some(id(1, 0)), "a confirmed entry was discarded");
    assert_eq!(storage.log().damaged().len(), 1);
}

#[tokio::test]
async fn destroyed_head_of_only_segment_is_damage() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    append(&group, (0..10).map(|index| entry(1, index, 1000)).collect()).await.unwrap();
    group.save_vote(vec![9]).await.unwrap();
    group.truncate_after(None).await.unwrap();
    append(&group, vec![entry(2, 0, 12_000)]).await.unwrap();
    eventually("the first segment is retired", || storage.stats().segments == 1).await;
    storage.close().await;
    cut_power(&disk, &store);
    // Without its index, the head of segment 2 holds the only copy of the vote.
    disk.delete("log/active.idx");
    disk.flip_bit(&segment(&disk, 2), 100, 1).unwrap();
    disk.flip_bit(&segment(&disk, 2), 101, 1).unwrap();
    assert!(open(&disk, &store).await.err().unwrap().is_damage());
}

#[tokio::test]
async fn loss_of_the_votes_of_former_replicas_is_damage() {
    let (disk, store, _) = ten_entries(1).await;

    disk.delete("departed-groups");

    assert!(open(&disk, &store).await.is_err_and(|error| error.is_damage()));
}
