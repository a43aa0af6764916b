//! Tests of the response to disk faults: a torn write is discarded, damage is detected, a failed sync stops the
//! storage, and a lost row store is rebuilt.

mod aside;
mod forged;
mod log;
mod repair;
mod salvage;
mod store;
mod syncs;

use crate::support::{GROUP, append, block, entry, id, small_options};
use quorate_storage::{Checkpoint, GroupStorage, OpenError, SimDisk, SimStore, Storage};

/// The path of the log's segment with this number.
fn segment(disk: &SimDisk, number: u64) -> String {
    let begins = format!("log/{number:016x}-");
    let mut paths = disk.files().into_iter().map(|(path, ..)| path);
    paths.find(|path| path.starts_with(&begins) && path.ends_with(".seg")).unwrap()
}

async fn open(disk: &SimDisk, store: &SimStore) -> Result<Storage, OpenError> {
    Storage::open(disk.mount(), store.mount(), small_options()).await
}

fn cut_power(disk: &SimDisk, store: &SimStore) {
    disk.crash();
    store.crash();
}

/// Writes ten entries, one per write, and crashes. Returns the disk, the store and the end offset of each write.
async fn ten_entries(seed: u64) -> (SimDisk, SimStore, Vec<u64>) {
    let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
    let storage = open(&disk, &store).await.unwrap();
    let mut ends = Vec::new();
    for index in 0..10 {
        append(&storage.group(GROUP), vec![entry(1, index, 100)]).await.unwrap();
        ends.push(storage.stats().log_bytes);
    }
    // The log is not closed, so the next start cannot rule out that the last write was torn.
    cut_power(&disk, &store);
    (disk, store, ends)
}

/// Fills a group as a running node would: entries, a checkpoint, a snapshot, a purge and a second checkpoint.
async fn fill(group: &GroupStorage) {
    append(group, (0..20).map(|index| block(1, index, 200)).collect()).await.unwrap();
    let rows = vec![(b"a".to_vec(), Some(b"1".to_vec())), (b"b".to_vec(), Some(vec![3; 90_000]))];
    let dropped = vec![1, 2, 3];
    let checkpoint = Checkpoint { applied: id(1, 9), meta: b"m".to_vec(), rows, dropped };
    group.checkpoint(checkpoint).await.unwrap();
    let rows = group.recovered().await.unwrap().rows;
    group.write_snapshot(b"m".to_vec(), id(1, 9), rows).await.unwrap();
    group.purge(id(1, 5)).await.unwrap();
    let rows = vec![(b"a".to_vec(), Some(b"later".to_vec()))];
    group
        .checkpoint(Checkpoint { applied: id(1, 12), meta: b"n".to_vec(), rows, dropped: vec![4] })
        .await
        .unwrap();
}
