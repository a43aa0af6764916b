//! Tests that `set_aside` moves all data of a node and no other files.

use super::{cut_power, fill, open, ten_entries};
use crate::support::{GROUP, Host, small_options};
use quorate_storage::{SimDisk, SimStore, has_data, set_aside, unused_aside_name};

#[tokio::test]
async fn interrupted_move_is_finished_by_repeating_it() {
    let mut interrupted = 0;
    for operations in 0..40 {
        let (disk, store, _) = ten_entries(operations).await;
        let mount = disk.mount();
        let before = mount.list("").await.unwrap();
        let used = disk.used_bytes();
        disk.cut_power_after(operations);
        drop(set_aside(&*mount, "aside-1").await);
        cut_power(&disk, &store);
        let mount = disk.mount();
        interrupted += usize::from(mount.list("").await.unwrap().iter().any(|name| name == "snapshots"));
        set_aside(&*mount, "aside-1").await.unwrap();
        assert_eq!(mount.list("").await.unwrap(), ["aside-1"], "{operations}");
        assert_eq!(mount.list("aside-1").await.unwrap(), before, "{operations}");
        assert_eq!(disk.used_bytes(), used, "{operations}");
    }
    assert!(interrupted > 0, "no power cut interrupted the move");
}

#[tokio::test]
async fn foreign_files_are_not_moved() {
    let (disk, store) = (SimDisk::new(3), SimStore::new(3));
    let mount = disk.mount();
    // The root of a new ext4 volume has a `lost+found` directory that only root may move.
    mount.create_dir("lost+found").await.unwrap();
    mount.open("notes.txt", true).await.unwrap();
    assert!(!has_data(&*mount).await.unwrap(), "foreign files do not count as data");
    open(&disk, &store).await.unwrap().close().await;
    assert!(has_data(&*mount).await.unwrap(), "a log counts as data");
    assert_eq!(unused_aside_name(&*mount).await.unwrap(), "aside-1");
    set_aside(&*mount, "aside-1").await.unwrap();
    assert!(has_data(&*mount).await.unwrap(), "a log that was moved aside counts as data");
    assert_eq!(unused_aside_name(&*mount).await.unwrap(), "aside-2");
    open(&disk, &store).await.unwrap().close().await;
    let names = mount.list("").await.unwrap();
    assert_eq!(
        names,
        ["aside-1", "departed-groups", "log", "log-end", "lost+found", "notes.txt", "snapshots"]
    );
}

#[tokio::test]
async fn all_storage_files_are_moved() {
    let host = Host::real();
    let storage = host.start(&small_options()).await;
    fill(&storage.group(GROUP)).await;
    storage.close().await;
    let (disk, store) = host.mount();
    store.set_aside().await.unwrap();
    host.start(&small_options()).await.close().await;
    let markers = [
        "departed-groups",
        "departed-groups.tmp",
        "log.damaged",
        "log.damaged.tmp",
        "log.unsynced",
        "store.broken",
        "store.broken.tmp",
    ];
    for name in markers {
        disk.open(name, true).await.unwrap();
    }
    disk.open("identity", true).await.unwrap();
    set_aside(&*disk, "aside-1").await.unwrap();
    assert_eq!(disk.list("").await.unwrap(), ["LOCK", "aside-1", "identity"]);
}
