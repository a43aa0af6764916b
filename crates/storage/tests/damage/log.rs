//! Tests of opening a damaged log. A torn last write is discarded, and an invalid record before it is treated as
//! damage.

use crate::support::{GROUP, append, entry, eventually, id, read_all};
use crate::{cut_power, open, segment, ten_entries};
use quorate_storage::{OpenError, Record, SimDisk, SimStore, StorageError, newest_segment};
use std::time::Duration;

#[tokio::test]
async fn invalid_record_in_last_write_is_discarded() {
    let (disk, store, ends) = ten_entries(1).await;
    disk.flip_bit(&segment(&disk, 1), usize::try_from(ends[8]).unwrap() + 70, 2).unwrap();
    for round in 0..3 {
        let storage = open(&disk, &store).await.unwrap();
        let group = storage.group(GROUP);
        assert_eq!(read_all(&group).await.len(), 9 + round);
        let index = 9 + round as u64;
        append(&group, vec![entry(2, index, 40)]).await.unwrap();
        storage.close().await;
        cut_power(&disk, &store);
    }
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

#[tokio::test]
async fn single_flipped_bit_outside_an_entry_is_corrected() {
    let (_, _, ends) = ten_entries(1).await;
    for offset in [0, 4, 9, 17, 20, 40] {
        let (disk, store, _) = ten_entries(1).await;
        let at = usize::try_from(ends[4] + offset).unwrap();
        disk.flip_bit(&segment(&disk, 1), at, 1).unwrap();
        let storage = open(&disk, &store).await.unwrap();
        // The entry is rewritten with its corrected bytes.
        let damaged = storage.log().damaged();
        assert_eq!(damaged.len(), 1, "{offset}");
        let corrected = storage.log().correct_flipped_bit(&damaged[0]).await.unwrap();
        assert!(storage.log().repair(&damaged[0], corrected).await.unwrap(), "{offset}");
        assert_eq!(read_all(&storage.group(GROUP)).await.len(), 10, "{offset}");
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
async fn newest_segment_is_the_last_one_that_a_start_keeps() {
    // A file that is empty, cut off within its first write, or reused and full of old records, is not a segment yet.
    for (len, is_reused, newest) in
        [(None, false, 2), (Some(0), false, 1), (Some(500), false, 1), (None, true, 1)]
    {
        let (disk, store) = (SimDisk::new(1), SimStore::new(1));
        let storage = open(&disk, &store).await.unwrap();
        // Each entry fills a segment.
        for index in 0..2 {
            append(&storage.group(GROUP), vec![entry(1, index, 15_000)]).await.unwrap();
        }
        cut_power(&disk, &store);
        let (first, second) = (segment(&disk, 1), segment(&disk, 2));
        if let Some(len) = len {
            disk.truncate_file(&second, len).unwrap();
        }
        if is_reused {
            let mount = disk.mount();
            let old_records = mount.open(&first, false).await.unwrap().read_at(0, 16 << 10).await.unwrap();
            mount.open(&second, false).await.unwrap().write_at(0, old_records).await.unwrap();
        }
        let files = disk.files();
        assert_eq!(newest_segment(&disk), Some(segment(&disk, newest)), "{len:?}, {is_reused}");
        assert_eq!(disk.files(), files);
        let _storage = open(&disk, &store).await.unwrap();
        let is_second_kept = disk.files().iter().any(|(path, ..)| *path == second);
        assert_eq!(is_second_kept, newest == 2, "{len:?}, {is_reused}");
    }
    assert_eq!(newest_segment(&SimDisk::new(1)), None);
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
    tokio::time::sleep(Duration::from_secs(2)).await;
    let syncs = disk.syncs();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(disk.syncs(), syncs, "an idle log keeps writing");
    cut_power(&disk, &store);
    disk.flip_bit(&segment(&disk, 1), end - 20, 1).unwrap();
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
    // The head of segment 2 now holds the only copy of the vote.
    disk.flip_bit(&segment(&disk, 2), 100, 1).unwrap();
    disk.flip_bit(&segment(&disk, 2), 101, 1).unwrap();
    assert!(open(&disk, &store).await.err().unwrap().is_damage());
}
