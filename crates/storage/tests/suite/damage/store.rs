//! Tests that a lost or damaged row store is rebuilt from a snapshot and the log.

use super::{cut_power, fill, open};
use crate::support::{GROUP, Host, Rng, append, block, body, id, read_all, row, small_options};
use quorate_storage::{
    Checkpoint, GroupStorage, OpenError, Recovered, SimDisk, SimStore, StorageError, set_aside,
};
use std::io::{Read, Seek, SeekFrom, Write};

/// Number of bit flips to test, one at a time. 300 would take two minutes.
const FLIPS: u64 = 20;

/// Checks that the rows were restored from the snapshot and that the log continues from there.
async fn check_rebuilt(group: &GroupStorage) {
    let wide = quorate_storage::Row { key: b"b".to_vec(), value: vec![3; 90_000].into() };
    let expected =
        Recovered { applied: Some(id(1, 9)), meta: Some(b"m".to_vec()), rows: vec![row("a", "1"), wide] };
    assert_eq!(group.recovered().await.unwrap(), expected);
    assert_eq!((group.purged(), group.last()), (Some(id(1, 5)), Some(id(1, 19))));
    assert_eq!(read_all(group).await.len(), 14);
    assert_eq!(group.entry(0).await.unwrap(), Some(body(1, 0, 200)));
}

#[tokio::test]
async fn a_damaged_row_store_is_set_aside_and_rebuilt() {
    for damage in ["open", "checksum", "apply", "lost"] {
        let (disk, store) = (SimDisk::new(3), SimStore::new(3));
        let storage = open(&disk, &store).await.unwrap();
        fill(&storage.group(GROUP)).await;
        match damage {
            "open" => store.damage(),
            "checksum" => assert!(store.flip_bit(&[&b"g"[..], &7_u64.to_be_bytes(), b"a"].concat())),
            "lost" => assert!(store.flip_bit(&[&b"g"[..], &7_u64.to_be_bytes(), b"r"].concat())),
            _ => store.fail_apply_after(0),
        }
        if damage == "apply" {
            let rows = vec![(b"a".to_vec(), None)];
            let checkpoint = Checkpoint { applied: id(1, 13), meta: Vec::new(), rows, dropped: Vec::new() };
            let error = storage.group(GROUP).checkpoint(checkpoint).await.unwrap_err();
            assert!(matches!(error, StorageError::Stopped(_)), "{error}");
        }
        storage.close().await;
        cut_power(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        check_rebuilt(&storage.group(GROUP)).await;
        assert_eq!(store.times_set_aside(), 1, "{damage}");
        storage.close().await;
        cut_power(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        check_rebuilt(&storage.group(GROUP)).await;
        assert_eq!(store.times_set_aside(), 1, "the store is rebuilt only once");
        assert_eq!(
            store.mount().count_aside().await.unwrap(),
            1,
            "the old store is kept until it is deleted explicitly"
        );
        store.mount().remove_aside().await.unwrap();
        assert_eq!(store.mount().count_aside().await.unwrap(), 0);
    }
}

#[tokio::test]
async fn row_store_that_opens_with_an_older_checkpoint_is_rebuilt_in_one_start() {
    // The first run stops at the older checkpoint, and supplies the row store for the disk of the second.
    let mut hosts = Vec::new();
    for is_complete in [false, true] {
        let (disk, store) = (SimDisk::new(3), SimStore::new(3));
        let storage = open(&disk, &store).await.unwrap();
        let group = storage.group(GROUP);
        if is_complete {
            fill(&group).await;
        } else {
            append(&group, (0..8).map(|index| block(1, index, 200)).collect()).await.unwrap();
            let older =
                Checkpoint { applied: id(1, 7), meta: Vec::new(), rows: Vec::new(), dropped: Vec::new() };
            group.checkpoint(older).await.unwrap();
        }
        storage.close().await;
        cut_power(&disk, &store);
        hosts.push((disk, store));
    }

    check_rebuilt(&open(&hosts[1].0, &hosts[0].1).await.unwrap().group(GROUP)).await;
}

#[tokio::test]
async fn interrupted_rebuild_restarts_without_piling_up_old_stores() {
    let mut interrupted = 0;
    for applies in 0..8 {
        let (disk, store) = (SimDisk::new(applies), SimStore::new(applies));
        let storage = open(&disk, &store).await.unwrap();
        fill(&storage.group(GROUP)).await;
        storage.close().await;
        store.damage();
        cut_power(&disk, &store);
        let opening = tokio::spawn({
            let (disk, store) = (disk.clone(), store.clone());
            async move { open(&disk, &store).await.is_ok() }
        });
        // Crash a few steps into the rebuild.
        while store.times_set_aside() == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..applies * 3 {
            tokio::task::yield_now().await;
        }
        cut_power(&disk, &store);
        interrupted += u64::from(!opening.await.unwrap());
        check_rebuilt(&open(&disk, &store).await.unwrap().group(GROUP)).await;
        assert!(store.times_set_aside() <= 2, "{applies}");
    }
    assert!(interrupted > 0, "no rebuild was interrupted, so the test proves nothing");
}

#[tokio::test]
async fn failed_store_is_not_moved_aside_while_disk_is_full() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    fill(&storage.group(GROUP)).await;
    storage.close().await;
    store.damage();
    disk.set_capacity(disk.used_bytes() + 1_000_000);
    cut_power(&disk, &store);
    let error = open(&disk, &store).await.err().unwrap();
    assert!(!error.is_damage() && error.to_string().contains("free disk space"), "{error}");
    assert_eq!(store.times_set_aside(), 0);
    disk.set_capacity(1 << 40);
    cut_power(&disk, &store);
    let storage = open(&disk, &store).await.unwrap();
    check_rebuilt(&storage.group(GROUP)).await;
    assert_eq!(store.times_set_aside(), 1);
}

#[tokio::test]
async fn interrupted_removal_is_not_undone_by_rebuild() {
    for operations in 0..40 {
        let (disk, store) = (SimDisk::new(operations), SimStore::new(operations));
        let storage = open(&disk, &store).await.unwrap();
        fill(&storage.group(GROUP)).await;
        disk.cut_power_after(operations);
        drop(storage.remove_group(GROUP).await);
        store.damage();
        cut_power(&disk, &store);
        let storage = open(&disk, &store).await.unwrap();
        let group = storage.group(GROUP);
        if group.last().is_none() {
            assert_eq!(group.recovered().await.unwrap(), Recovered::default());
        } else {
            check_rebuilt(&group).await;
        }
    }
}

#[tokio::test]
async fn one_start_recovers_from_any_flipped_bit_in_row_store() {
    // The rows must match either the newest checkpoint or the snapshot exactly.
    let state = |index, meta: &str, a: &str| {
        let wide = quorate_storage::Row { key: b"b".to_vec(), value: vec![3; 90_000].into() };
        Recovered { applied: Some(id(1, index)), meta: Some(meta.into()), rows: vec![row("a", a), wide] }
    };
    let (newest, rebuilt) = (state(12, "n", "later"), state(9, "m", "1"));
    for seed in 0..FLIPS {
        let host = Host::real();
        let storage = host.start(&small_options()).await;
        fill(&storage.group(GROUP)).await;
        storage.close().await;
        let Host::Real(directory, _) = &host else { unreachable!() };
        let db = directory.path().join("store/db");
        let mut bytes = std::fs::read(&db).unwrap();
        let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let mut rng = Rng::new(seed);
        let at = written[rng.below(written.len() as u64) as usize];
        bytes[at] ^= 1 << rng.below(8);
        std::fs::write(&db, bytes).unwrap();

        let storage = host.start(&small_options()).await;
        let group = storage.group(GROUP);
        let found = group.recovered().await.unwrap_or_else(|error| panic!("seed {seed}, byte {at}: {error}"));
        assert!(found == newest || found == rebuilt, "seed {seed}, byte {at}: {:?}", found.applied);
        let rows = vec![(b"c".to_vec(), Some(vec![7; 3_000]))];
        let checkpoint = Checkpoint { applied: id(1, 15), meta: Vec::new(), rows, dropped: Vec::new() };
        group.checkpoint(checkpoint).await.unwrap_or_else(|error| panic!("seed {seed}, byte {at}: {error}"));
        storage.close().await;
        let again = host.start(&small_options()).await;
        assert_eq!(again.group(GROUP).recovered().await.unwrap().rows.len(), 3, "seed {seed}, byte {at}");
        again.close().await;
    }
}

#[tokio::test]
async fn a_damaged_sled_database_is_set_aside_and_rebuilt() {
    for seed in 0..8 {
        let host = Host::real();
        let storage = host.start(&small_options()).await;
        fill(&storage.group(GROUP)).await;
        storage.close().await;
        let Host::Real(directory, _) = &host else { unreachable!() };
        let db = directory.path().join("store/db");
        let mut file = std::fs::OpenOptions::new().read(true).write(true).open(&db).unwrap();
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).unwrap();
        let mut rng = Rng::new(seed);
        if seed % 2 == 0 {
            bytes.iter_mut().for_each(|byte| *byte = u8::try_from(rng.below(256)).unwrap());
            file.seek(SeekFrom::Start(0)).unwrap();
            file.write_all(&bytes).unwrap();
        } else {
            file.set_len(rng.below(64)).unwrap();
        }
        drop(file);
        for name in std::fs::read_dir(directory.path().join("store")).unwrap() {
            let path = name.unwrap().path();
            if path.file_name().unwrap().to_string_lossy().starts_with("snap.") {
                std::fs::remove_file(path).unwrap();
            }
        }
        let storage = host.start(&small_options()).await;
        check_rebuilt(&storage.group(GROUP)).await;
        storage.close().await;
    }
}

#[tokio::test]
async fn open_fails_if_store_is_lost_and_no_snapshot_covers_purged_log() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    append(&group, (0..20).map(|index| block(1, index, 200)).collect()).await.unwrap();
    group.purge(id(1, 9)).await.unwrap();
    storage.close().await;
    store.damage();
    cut_power(&disk, &store);
    let error = open(&disk, &store).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, OpenError::Incomplete { group: GROUP, .. }), "{error}");
    // Moving the data aside deletes nothing and lets the node start empty.
    cut_power(&disk, &store);
    let used = disk.used_bytes();
    set_aside(&*disk.mount(), "aside-1").await.unwrap();
    assert_eq!(disk.used_bytes(), used);
    let storage = open(&disk, &store).await.unwrap();
    assert!(storage.groups().is_empty());
}

#[tokio::test]
async fn call_after_close_does_not_cause_a_rebuild() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let storage = open(&disk, &store).await.unwrap();
    fill(&storage.group(GROUP)).await;
    storage.close().await;
    assert!(matches!(storage.group(GROUP).recovered().await, Err(StorageError::Closed)));
    cut_power(&disk, &store);
    open(&disk, &store).await.unwrap();
    assert_eq!(store.times_set_aside(), 0);
}
