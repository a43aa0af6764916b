//! Tests that a salvage opens a damaged log and changes nothing until it is accepted.

use super::{cut_power, open, segment};
use crate::support::{GROUP, append, block, body, eventually, id, read_all};
use bytes::Bytes;
use quorate_storage::{Checkpoint, SimDisk, SimStore, Storage};

const ENTRIES: u64 = 100;
const CHECKPOINT: u64 = 49;
const LOST: Bytes = Bytes::from_static(b"lost");

/// Returns a disk and a store with a closed log of three segments. All blocks are live, and the checkpoint is in the
/// second segment.
async fn three_segments() -> (SimDisk, SimStore) {
    let (disk, store) = (SimDisk::new(5), SimStore::new(5));
    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    for index in 0..ENTRIES {
        append(&group, vec![block(1, index, 400)]).await.unwrap();
    }
    let rows = vec![(b"key".to_vec(), Some(b"value".to_vec()))];
    let checkpoint =
        Checkpoint { applied: id(1, CHECKPOINT), meta: b"m".to_vec(), rows, dropped: Vec::new() };
    group.checkpoint(checkpoint).await.unwrap();
    let indexes = || disk.files().iter().filter(|(path, ..)| path.ends_with(".idx")).count();
    eventually("both closed segments have an index", || indexes() == 2).await;
    storage.close().await;
    cut_power(&disk, &store);
    (disk, store)
}

async fn remove(disk: &SimDisk, path: &str) {
    disk.mount().remove(path).await.unwrap();
    disk.mount().sync_dir("log").await.unwrap();
}

/// Salvages twice, accepts the second salvage, and checks the log after a restart. Returns the numbers of retained,
/// discarded and replaced entries.
async fn recover(disk: &SimDisk, store: &SimStore) -> (u64, u64, usize) {
    let mut losses = Vec::new();
    for accept in [false, true] {
        assert!(open(disk, store).await.is_err_and(|error| error.is_damage()), "open must report damage");
        cut_power(disk, store);
        let (storage, discarded) = Storage::salvage(disk.mount(), store.mount()).await.unwrap();
        storage.group(GROUP).verify_after(None).await.unwrap();
        let damaged = storage.log().damaged();
        losses.push((discarded[&GROUP], damaged.iter().map(|entry| entry.id.index).collect::<Vec<_>>()));
        if accept {
            storage.accept_salvage().await.unwrap();
            for entry in &damaged {
                storage.log().replace(entry, LOST).await.unwrap();
            }
        }
        storage.close().await;
        cut_power(disk, store);
    }
    assert_eq!(losses[0], losses[1], "a salvage that was not accepted has changed the log");
    let (discarded, replaced) = losses.remove(0);

    let storage = open(disk, store).await.unwrap();
    let group = storage.group(GROUP);
    let kept = group.last().unwrap().index + 1;
    assert_eq!(group.recovered().await.unwrap().rows.len(), 1);
    for index in 0..kept {
        let expected = if replaced.contains(&index) { LOST } else { body(1, index, 400) };
        assert_eq!(group.entry(index).await.unwrap(), Some(expected), "entry {index}");
    }
    append(&group, vec![block(2, kept, 400)]).await.unwrap();
    assert_eq!(read_all(&group).await.len() as u64, kept - CHECKPOINT);
    (kept, discarded, replaced.len())
}

#[tokio::test]
async fn missing_segment_before_the_checkpoint_costs_only_its_blocks() {
    let (disk, store) = three_segments().await;
    remove(&disk, &segment(&disk, 1)).await;
    assert_eq!(recover(&disk, &store).await, (ENTRIES, 0, 36));
}

#[tokio::test]
async fn log_ends_before_the_first_entry_that_is_missing_after_the_checkpoint() {
    let (disk, store) = three_segments().await;
    remove(&disk, &segment(&disk, 2)).await;
    assert_eq!(recover(&disk, &store).await, (CHECKPOINT + 1, ENTRIES - 1 - CHECKPOINT, 14));
}

#[tokio::test]
async fn unreadable_page_anywhere_costs_no_entry_before_it() {
    for (number, page) in (1..=3).flat_map(|number| (0..3).map(move |page| (number, page))) {
        let (disk, store) = three_segments().await;
        disk.delete(&format!("log/{number:016x}.idx"));
        disk.delete("log/active.idx");
        disk.lose_sector(&segment(&disk, number), page * 4_096).unwrap();
        let (kept, _, replaced) = recover(&disk, &store).await;
        // A page holds nine entries, and a segment 36.
        let first_in_page = (number - 1) * 36 + page * 9;
        assert!(kept >= first_in_page && replaced <= 11, "{number}, {page}: {kept}, {replaced}");
        assert!(number > 1 || kept == ENTRIES, "page {page}: damage before the checkpoint cut the log");
    }
}

#[tokio::test]
async fn blocks_are_reported_as_missing_after_the_row_store_was_rebuilt() {
    let (disk, store) = three_segments().await;
    let storage = open(&disk, &store).await.unwrap();
    storage.group(GROUP).purge_to_checkpoint().await.unwrap();
    storage.close().await;
    cut_power(&disk, &store);
    store.damage();
    remove(&disk, &segment(&disk, 1)).await;
    // Without further damage, a normal start would succeed and treat the missing blocks as dropped.
    disk.lose_sector(&segment(&disk, 3), 4_096).unwrap();
    assert!(recover(&disk, &store).await.2 >= 36);
}

#[tokio::test]
async fn received_blocks_are_kept_when_the_record_of_their_install_is_destroyed() {
    let (disk, store) = (SimDisk::new(5), SimStore::new(5));
    let storage = open(&disk, &store).await.unwrap();
    let group = storage.group(GROUP);
    group.receive_block(id(1, 3), body(1, 3, 400)).unwrap();
    group.sync().await.unwrap();
    let install = usize::try_from(storage.stats().log_bytes).unwrap();
    group.install(b"m".to_vec(), id(1, 9), Vec::new(), vec![3]).await.unwrap();
    storage.close().await;
    cut_power(&disk, &store);
    (0..4).for_each(|byte| disk.flip_bit(&segment(&disk, 1), install + byte, 0).unwrap());

    let (storage, _) = Storage::salvage(disk.mount(), store.mount()).await.unwrap();
    storage.accept_salvage().await.unwrap();
    storage.close().await;
    cut_power(&disk, &store);
    let group = open(&disk, &store).await.unwrap().group(GROUP);
    assert_eq!(group.entry(3).await.unwrap(), Some(body(1, 3, 400)));
}
