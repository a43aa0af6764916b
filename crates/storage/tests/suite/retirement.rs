//! Tests of space reclamation. Segments without live entries are retired, live entries stay readable when
//! they are relocated to a newer segment, and a power cut between the steps loses nothing.

use crate::support::{
    GROUP, Host, append, block, body, entry, eventually, id, read_all, small_options, start_append,
};
use bytes::Bytes;
use futures::FutureExt;
use quorate_storage::{Checkpoint, GroupStorage, SimDisk, SimStore, Storage, StorageOptions};
use quorate_types::GroupId;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

async fn checkpoint(group: &GroupStorage, applied: u64, dropped: Vec<u64>) {
    let applied = id(1, applied);
    group.checkpoint(Checkpoint { applied, meta: Vec::new(), rows: Vec::new(), dropped }).await.unwrap();
}

/// Appends entries of 400 bytes, ten at a time, and purges them. Drops all their blocks except every hundredth.
async fn append_and_purge(storage: &Storage, from: u64, count: u64) {
    let group = storage.group(GROUP);
    for first in (from..from + count).step_by(10) {
        let indices = first..first + 10;
        append(&group, indices.clone().map(|index| block(1, index, 400)).collect()).await.unwrap();
        checkpoint(&group, first + 9, indices.filter(|index| index % 100 != 0).collect()).await;
        group.purge(id(1, first + 9)).await.unwrap();
    }
}

#[tokio::test]
async fn live_block_does_not_pin_rest_of_log() {
    for host in [Host::real(), Host::simulated(3)] {
        let mut storage = host.start(&small_options()).await;
        for round in 0..3 {
            append_and_purge(&storage, round * 2000, 2000).await;
            // Each round writes 800 kB in 49 segments, of which only 20 blocks (8 kB) stay live.
            eventually("segments are retired", || storage.stats().segments <= 12).await;
            assert!(storage.stats().relocated_bytes > 0);
            let group = storage.group(GROUP);
            for index in (0..(round + 1) * 2000).step_by(100) {
                assert_eq!(group.entry(index).await.unwrap(), Some(body(1, index, 400)), "{index}");
            }
            assert_eq!(group.entry(101).await.unwrap(), None);
            storage = host.restart(storage, &small_options()).await;
            let group = storage.group(GROUP);
            let held: Vec<u64> = group.held_blocks(u64::MAX).into_iter().map(|(index, _)| index).collect();
            assert_eq!(held, (0..(round + 1) * 2000).step_by(100).collect::<Vec<_>>());
            for index in held {
                assert_eq!(group.entry(index).await.unwrap(), Some(body(1, index, 400)), "{index}");
            }
        }
        storage.close().await;
    }
}

#[tokio::test]
async fn disk_space_is_reclaimed_when_all_blocks_are_dropped() {
    let host = Host::simulated(4);
    let options = StorageOptions { spare_segments: 1, ..small_options() };
    let storage = host.start(&options).await;
    let group = storage.group(GROUP);
    let Host::Simulated(disk, _) = &host else { unreachable!() };
    append(&group, (0..1000).map(|index| block(1, index, 1000)).collect()).await.unwrap();
    let full = disk.used_bytes();
    assert!(full > 1_000_000);
    checkpoint(&group, 999, Vec::new()).await;
    group.purge(id(1, 999)).await.unwrap();
    eventually("no segment is retired yet", || storage.stats().segments > 50).await;
    checkpoint(&group, 999, (0..1000).collect()).await;
    eventually("only the active segment and a spare remain", || {
        storage.stats().segments <= 1 && disk.used_bytes() < 52 << 10
    })
    .await;
}

/// Returns the contents of all segment index files, by name.
async fn indices(host: &Host) -> BTreeMap<String, Bytes> {
    let (disk, _) = host.mount();
    let mut found = BTreeMap::new();
    for name in disk.list("log").await.unwrap().into_iter().filter(|name| name.ends_with(".idx")) {
        let file = disk.open(&format!("log/{name}"), false).await.unwrap();
        let len = usize::try_from(file.size().await.unwrap()).unwrap();
        found.insert(name, file.read_at(0, len).await.unwrap());
    }
    found
}

#[tokio::test]
async fn index_from_writer_equals_index_from_scan() {
    let host = Host::simulated(6);
    let storage = host.start(&small_options()).await;
    let (group, other) = (storage.group(GROUP), storage.group(GroupId::new(8)));
    for index in 0..200 {
        append(&group, vec![block(1, index, 400)]).await.unwrap();
        append(&other, vec![entry(1, index, 90)]).await.unwrap();
        if index % 50 == 49 {
            other.purge(id(1, index - 20)).await.unwrap();
        }
    }
    storage.close().await;
    let listed = indices(&host).await;
    assert!(listed.len() > 4, "{}", listed.len());
    let (disk, _) = host.mount();
    for name in listed.keys() {
        disk.remove(&format!("log/{name}")).await.unwrap();
    }
    disk.sync_dir("log").await.unwrap();
    let storage = host.start(&small_options()).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while indices(&host).await.len() < listed.len() {
        assert!(tokio::time::Instant::now() < deadline, "the segments were not indexed again");
    }
    storage.close().await;
    assert_eq!(indices(&host).await, listed);
}

#[tokio::test]
async fn segments_filled_by_large_writes_are_reused() {
    let host = Host::simulated(7);
    let options = small_options();
    let storage = host.start(&options).await;
    let Host::Simulated(disk, _) = &host else { unreachable!() };
    let mut most = 0;
    for first in (0..600).step_by(6) {
        let group = storage.group(GROUP);
        // Each entry is a large write, for which the segment is not pre-filled with zeros.
        append(&group, (first..first + 6).map(|index| block(1, index, 5_000)).collect()).await.unwrap();
        checkpoint(&group, first + 5, (first..first + 6).collect()).await;
        group.purge(id(1, first + 5)).await.unwrap();
        eventually("segments are retired", || storage.stats().segments <= 2).await;
        most = most.max(disk.used_bytes());
    }
    assert!(most < 6 * options.segment_bytes, "{most}");
    let (mounted, _) = host.mount();
    let names = mounted.list("log").await.unwrap();
    assert!(names.iter().any(|name| name.starts_with("spare")), "{names:?}");
}

#[tokio::test(start_paused = true)]
async fn segment_is_prefilled_only_while_all_writes_are_small() {
    let host = Host::simulated(7);
    let options = StorageOptions::default();
    let storage = host.start(&options).await;
    let Host::Simulated(disk, _) = &host else { unreachable!() };
    let (mut index, mut payload_bytes) = (0, 0);

    // Returns the bytes on the disk that are not payloads.
    let mut write = async |sizes: &[usize]| {
        for &size in sizes {
            append(&storage.group(GROUP), vec![block(1, index, size)]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            index += 1;
            payload_bytes += size as u64;
        }
        disk.used_bytes() - payload_bytes
    };

    assert!(write(&[1 << 20, 100, 100].repeat(6)).await < options.zero_ahead_bytes / 4);
    assert!(write(&[100; 20]).await >= options.zero_ahead_bytes / 2);
}

#[tokio::test]
async fn the_log_of_an_idle_group_does_not_hold_segments() {
    let host = Host::simulated(5);
    let storage = host.start(&small_options()).await;
    let idle = storage.group(GroupId::new(1));
    idle.save_vote(vec![9; 30]).await.unwrap();
    append(&idle, (0..5).map(|index| entry(1, index, 100)).collect()).await.unwrap();
    append_and_purge(&storage, 0, 1000).await;
    eventually("segments are retired", || storage.stats().segments <= 8).await;
    let storage = host.restart(storage, &small_options()).await;
    let idle = storage.group(GroupId::new(1));
    assert_eq!(idle.vote(), Some(vec![9; 30]));
    assert_eq!(read_all(&idle).await, (0..5).map(|index| entry(1, index, 100)).collect::<Vec<_>>());
    // Relocated entries can still be truncated.
    idle.truncate_after(Some(1)).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.group(GroupId::new(1)).last(), Some(id(1, 1)));
}

#[tokio::test]
async fn blocks_are_readable_during_relocation() {
    let host = Host::real();
    let options = StorageOptions { cache_bytes: 0, ..small_options() };
    let storage = host.start(&options).await;
    append(&storage.group(GROUP), (0..10).map(|index| block(1, index, 400)).collect()).await.unwrap();
    checkpoint(&storage.group(GROUP), 9, (1..10).collect()).await;
    let reader = {
        let group = storage.group(GROUP);
        tokio::spawn(async move {
            let mut reads = 0_u64;
            while group.last().is_none_or(|last| last.index < 2999) {
                assert_eq!(group.entry(0).await.unwrap(), Some(body(1, 0, 400)));
                reads += 1;
            }
            reads
        })
    };
    append_and_purge(&storage, 10, 2990).await;
    assert!(reader.await.unwrap() > 0);
    assert!(storage.stats().relocated_bytes > 0);
}

#[tokio::test]
async fn read_that_fails_because_its_segment_was_deleted_continues_at_the_new_location() {
    let disk = SimDisk::new(1);
    let host = Host::Simulated(disk.clone(), SimStore::new(1));
    let storage = host.start(&StorageOptions { cache_bytes: 0, spare_segments: 0, ..small_options() }).await;
    let group = storage.group(GROUP);
    append_and_purge(&storage, 0, 10).await;

    let (path, ..) = disk.files().into_iter().find(|(path, ..)| path.ends_with(".seg")).unwrap();
    let segment = disk.mount().open(&path, false).await.unwrap();

    // The read reaches the disk, and is not polled again until the segment is gone.
    disk.stall(true);
    let mut read = pin!(group.entry(0));
    assert!(read.as_mut().now_or_never().is_none());
    disk.stall(false);

    // The simulated disk keeps a deleted file readable until many more have been deleted.
    let mut next = 10;
    while segment.size().await.is_ok() {
        assert!(next < 10_000, "the segment is still readable");
        append_and_purge(&storage, next, 10).await;
        next += 10;
    }

    assert_eq!(read.await.unwrap(), Some(body(1, 0, 400)));
    assert!(storage.failed().borrow().is_none());
}

#[tokio::test]
async fn an_idle_storage_is_small_and_starts_at_once() {
    let host = Host::real();
    let began = tokio::time::Instant::now();
    let storage = host.start(&StorageOptions::default()).await;
    storage.group(GROUP).save_vote(vec![1]).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
    assert!(storage.stats().log_bytes < 10_000);
    assert_eq!(storage.stats().segments, 1);
}

async fn open(disk: &SimDisk, store: &SimStore) -> Storage {
    Storage::open(disk.mount(), store.mount(), small_options()).await.unwrap()
}

/// Cuts the power and starts again.
async fn reopen(disk: &SimDisk, store: &SimStore) -> Storage {
    disk.crash();
    store.crash();
    disk.stall_commits(false);
    open(disk, store).await
}

/// Saves a vote in a segment that has no live entries and no space left for an entry of 12 kB.
async fn vote_in_an_empty_segment(disk: &SimDisk, store: &SimStore, vote: &[u8]) -> Storage {
    let storage = open(disk, store).await;
    let group = storage.group(GROUP);
    append(&group, (0..10).map(|index| entry(1, index, 1000)).collect()).await.unwrap();
    group.save_vote(vote.to_vec()).await.unwrap();
    group.truncate_after(None).await.unwrap();
    storage
}

#[tokio::test]
async fn sealed_segment_is_kept_until_next_segment_has_its_metadata() {
    for cut in [true, false] {
        let (disk, store) = (SimDisk::new(3), SimStore::new(3));
        let mut storage = vote_in_an_empty_segment(&disk, &store, &[9]).await;
        let next = start_append(&storage.group(GROUP), vec![entry(2, 0, 12_000)]);
        let begun = || disk.files().iter().any(|(path, ..)| path.contains("0002-"));
        // The end of the full segment needs a commit too, so only later commits may stall.
        for _ in (0..10_000).take_while(|_| !begun()) {
            tokio::task::yield_now().await;
        }
        assert!(begun());
        disk.stall_commits(true);
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        if cut {
            storage = reopen(&disk, &store).await;
        } else {
            disk.stall_commits(false);
            next.await.unwrap().unwrap();
            eventually("the full segment is retired", || storage.stats().segments == 1).await;
            storage = reopen(&disk, &store).await;
            assert_eq!(read_all(&storage.group(GROUP)).await, [entry(2, 0, 12_000)]);
        }
        assert_eq!(storage.group(GROUP).vote(), Some(vec![9]), "cut: {cut}");
    }
}

#[tokio::test]
async fn vote_survives_torn_first_write_of_next_segment() {
    // The vote spans several sectors, so a torn write can keep the segment's header and lose the vote.
    let vote = vec![9; 1500];
    for seed in 0..60 {
        for operations in 0..8 {
            let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
            let storage = vote_in_an_empty_segment(&disk, &store, &vote).await;
            disk.cut_power_after(operations);
            drop(append(&storage.group(GROUP), vec![entry(2, 0, 12_000)]).await);
            let storage = reopen(&disk, &store).await;
            let group = storage.group(GROUP);
            assert!(group.vote().as_ref() == Some(&vote), "seed {seed}, {operations} operations");
            let next = group.last().map_or(0, |last| last.index + 1);
            for index in next..next + 10 {
                append(&group, vec![entry(3, index, 10)]).await.unwrap();
            }
            let storage = reopen(&disk, &store).await;
            let again = storage.group(GROUP).vote();
            assert!(again.as_ref() == Some(&vote), "seed {seed}, {operations} operations, later");
        }
    }
}

#[tokio::test]
async fn indexed_segment_that_becomes_active_again_is_not_damaged() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await;
    append(&storage.group(GROUP), (0..10).map(|index| entry(1, index, 1000)).collect()).await.unwrap();
    disk.stall_commits(true);
    drop(start_append(&storage.group(GROUP), vec![entry(1, 10, 12_000)]));
    let indexed = || disk.files().iter().any(|(path, ..)| path.ends_with(".idx"));
    eventually("the full segment has an index", indexed).await;
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    let storage = reopen(&disk, &store).await;
    let group = storage.group(GROUP);
    assert_eq!(group.last(), Some(id(1, 9)), "the next segment was never written");
    append(&group, vec![entry(1, 10, 10)]).await.unwrap();
    append(&group, vec![entry(1, 11, 12_000)]).await.unwrap();
    // Crash before the maintenance task has rewritten the index.
    let storage = reopen(&disk, &store).await;
    assert_eq!(read_all(&storage.group(GROUP)).await.len(), 12);
}

#[tokio::test]
async fn removed_group_stays_removed_after_its_removal_record_is_retired() {
    let host = Host::simulated(6);
    let storage = host.start(&small_options()).await;
    let (removed, stays) = (storage.group(GroupId::new(1)), storage.group(GROUP));
    append(&removed, (0..3).map(|index| entry(1, index, 100)).collect()).await.unwrap();
    for index in 0..40 {
        if index == 20 {
            assert_eq!(storage.stats().segments, 2);
            storage.remove_group(GroupId::new(1)).await.unwrap();
        }
        append(&stays, vec![block(1, index, 1000)]).await.unwrap();
    }
    checkpoint(&stays, 39, (12..40).collect()).await;
    stays.purge(id(1, 39)).await.unwrap();
    eventually("the segment with the removal record is retired", || storage.stats().segments == 2).await;
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.groups(), [GROUP]);
}

#[tokio::test]
async fn blocks_of_abandoned_transfer_are_released_once_log_passes_them() {
    let host = Host::simulated(7);
    let mut storage = host.start(&small_options()).await;
    for index in 0..60 {
        storage.group(GROUP).receive_block(id(1, index), body(1, index, 400)).unwrap();
    }
    append(&storage.group(GROUP), (0..80).map(|index| block(1, index, 400)).collect()).await.unwrap();
    for _ in 0..2 {
        let group = storage.group(GROUP);
        // This block is ahead of the log and must be kept, because a transfer may still need it.
        group.receive_block(id(1, 90), body(1, 90, 400)).unwrap();
        checkpoint(&group, 79, (0..80).collect()).await;
        group.purge(id(1, 79)).await.unwrap();
        assert_eq!(group.held_blocks(u64::MAX).into_iter().map(|(index, _)| index).collect::<Vec<_>>(), [90]);
        eventually("only block 90 is live", || storage.stats().live_bytes == 448).await;
        eventually("the other segments are retired", || storage.stats().segments <= 4).await;
        storage = host.restart(storage, &small_options()).await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_a_few_segment_files_stay_open() {
    const SEGMENTS: u64 = 400;
    let host = Host::real();
    let mut storage = host.start(&small_options()).await;
    for index in 0..SEGMENTS {
        append(&storage.group(GROUP), vec![block(1, index, 16_000)]).await.unwrap();
    }

    for _ in 0..2 {
        for index in 0..SEGMENTS {
            assert_eq!(storage.group(GROUP).entry(index).await.unwrap(), Some(body(1, index, 16_000)));
        }

        // The count includes the files of the tests that run at the same time.
        let open_files = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
        assert!(storage.stats().segments >= SEGMENTS / 2 && open_files < SEGMENTS / 2, "{open_files} files");
        storage = host.restart(storage, &small_options()).await;
    }
    storage.close().await;
}
