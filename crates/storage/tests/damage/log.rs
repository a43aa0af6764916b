//! A damaged log: a torn tail is cut, a bad record before it is refused.

use crate::support::{GROUP, all, append, appending, entry, eventually, id};
use crate::{open, restart_later, segment, ten_entries};
use quorate_storage::{OpenError, SimDisk, SimStore, StorageError};
use std::time::Duration;

#[tokio::test]
async fn a_bad_record_inside_the_last_write_is_cut() {
    let (disk, store, ends) = ten_entries(1).await;
    disk.flip_bit(&segment(&disk, 1), usize::try_from(ends[8]).unwrap() + 70, 2).unwrap();
    for round in 0..3 {
        let storage = open(&disk, &store).await.unwrap();
        let group = storage.group(GROUP);
        assert_eq!(all(&group).await.len(), 9 + round);
        let index = 9 + round as u64;
        append(&group, vec![entry(2, index, 40)]).await.unwrap();
        storage.close().await;
        restart_later(&disk, &store);
    }
}

#[tokio::test]
async fn a_bad_header_before_the_last_write_is_damage_that_nobody_can_repair() {
    let (_, _, ends) = ten_entries(1).await;
    for begin in &ends[..8] {
        for offset in [0, 4, 17, 20, 40] {
            let (disk, store, _) = ten_entries(1).await;
            let at = usize::try_from(begin + offset).unwrap();
            disk.flip_bit(&segment(&disk, 1), at, 1).unwrap();
            disk.flip_bit(&segment(&disk, 1), at + 1, 1).unwrap();
            // It may have been a vote.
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
        // The entry is written again, with the bytes that are whole.
        let damaged = storage.damaged();
        assert_eq!(damaged.len(), 1, "{offset}");
        let corrected = storage.corrected(&damaged[0]).await.unwrap();
        assert!(storage.repair(&damaged[0], corrected).await.unwrap(), "{offset}");
        assert_eq!(all(&storage.group(GROUP)).await.len(), 10, "{offset}");
    }
}

#[tokio::test]
async fn a_write_torn_in_the_middle_is_cut_and_its_rest_never_comes_back() {
    let mut torn = 0;
    for seed in 0..200 {
        let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
        let storage = open(&disk, &store).await.unwrap();
        append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
        // One write of many sectors; the power goes before its sync.
        disk.fail_sync_after(0);
        let write = appending(&storage.group(GROUP), (1..9).map(|index| entry(1, index, 400)).collect());
        drop(write);
        let mut tries = 0;
        while tries < 30 {
            tokio::task::yield_now().await;
            tries += 1;
        }
        restart_later(&disk, &store);
        for term in 2..5 {
            let storage = open(&disk, &store).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let group = storage.group(GROUP);
            let found = all(&group).await;
            assert!(!found.is_empty(), "seed {seed}");
            torn += usize::from(found.len() > 1);
            let next = found.len() as u64;
            append(&group, vec![entry(term, next, 100)]).await.unwrap();
            assert_eq!(all(&group).await.last(), Some(&entry(term, next, 100)), "seed {seed}");
            storage.close().await;
            restart_later(&disk, &store);
        }
    }
    assert!(torn > 0, "no seed kept a part of a torn write: the test shows nothing");
}

#[tokio::test]
async fn what_a_recycled_segment_held_before_is_never_valid() {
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
        eventually("old segments are given back", || storage.stats().segments <= 2).await;
        recycled |= storage.stats().spare_segments > 0;
        append(&group, vec![entry(1, from + 100, 10)]).await.unwrap();
        let last = group.last();
        if round % 2 == 0 {
            storage.close().await;
        }
        restart_later(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(storage.group(GROUP).last(), last, "round {round}");
        storage.close().await;
        restart_later(&disk, &store);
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
    restart_later(&disk, &store);
    disk.lose_sector(&segment(&disk, 1), end - 1).unwrap();
    assert!(open(&disk, &store).await.is_err_and(|error| error.is_damage()), "a vote was forgotten");
}

#[tokio::test]
async fn unreadable_entry_in_the_last_write_waits_for_its_repair_over_restarts() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 0, 100)]).await.unwrap();
    append(&storage.group(GROUP), vec![entry(1, 1, 9_000)]).await.unwrap();
    restart_later(&disk, &store);
    disk.lose_sector(&segment(&disk, 1), 5_000).unwrap();
    for round in 0..3 {
        let storage = open(&disk, &store).await.unwrap();
        assert_eq!(
            storage.group(GROUP).last(),
            Some(id(1, 1)),
            "round {round}: a confirmed entry was cut off"
        );
        assert_eq!(storage.damaged().len(), 1);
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
    restart_later(&disk, &store);
    disk.flip_bit(&segment(&disk, 1), end - 20, 1).unwrap();
    let storage = open(&disk, &store).await.unwrap();
    assert_eq!(storage.group(GROUP).last(), Some(id(1, 0)), "a confirmed entry was cut off");
    assert_eq!(storage.damaged().len(), 1);
}

#[tokio::test]
async fn a_bad_head_of_the_only_segment_is_damage() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    append(&group, (0..10).map(|index| entry(1, index, 1000)).collect()).await.unwrap();
    group.save_vote(vec![9]).await.unwrap();
    group.truncate_after(None).await.unwrap();
    append(&group, vec![entry(2, 0, 12_000)]).await.unwrap();
    eventually("the first segment is given back", || storage.stats().segments == 1).await;
    storage.close().await;
    restart_later(&disk, &store);
    // The vote is nowhere else.
    disk.flip_bit(&segment(&disk, 2), 100, 1).unwrap();
    disk.flip_bit(&segment(&disk, 2), 101, 1).unwrap();
    assert!(open(&disk, &store).await.err().unwrap().is_damage());
}
