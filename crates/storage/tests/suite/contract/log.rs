//! The contract of the log: appends, reads, votes, truncation, purging and the removal of groups.

use crate::support::{GROUP, Host, append, block, body, entry, id, read_all, small_options, start_append};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_storage::{Checkpoint, Record, StorageError};
use quorate_types::GroupId;
use std::sync::Arc;

super::on_both!(
    entries_can_be_read_when_append_returns,
    small_entry_does_not_pin_its_source_buffer,
    confirmed_entries_survive_restart,
    callbacks_are_called_in_order,
    the_newest_vote_survives,
    append_with_index_gap_is_refused,
    truncation_survives_restart,
    truncating_beyond_the_end_does_nothing,
    purge_survives_restart,
    purge_beyond_end_advances_last_log_id,
    reads_are_bounded_by_bytes,
    evicted_entries_are_read_from_disk,
    an_entry_larger_than_a_segment_is_kept,
    an_oversized_entry_is_refused,
    group_logs_are_isolated,
    removed_group_retains_only_vote_and_last_log_id,
    snapshot_of_unknown_group_is_deleted_at_restart,
    closed_storage_rejects_calls,
);

async fn entries_can_be_read_when_append_returns(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    let done = start_append(&group, vec![entry(1, 0, 50), entry(1, 1, 60)]);
    assert_eq!(group.read(0, 2, 1000).await.unwrap(), [entry(1, 0, 50), entry(1, 1, 60)]);
    assert_eq!(group.last(), Some(id(1, 1)));
    done.await.unwrap().unwrap();
    assert!(storage.stats().syncs > 0);
}

async fn small_entry_does_not_pin_its_source_buffer(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    let frame = Bytes::from(vec![7; 1 << 20]);
    let part = |index: u64| Record { bytes: frame.slice(100..200), ..entry(1, index, 0) };
    append(&group, (0..10).map(part).collect()).await.unwrap();
    assert_eq!(group.read(0, 1, 1_000).await.unwrap()[0].bytes, frame.slice(100..200));
    assert!(frame.is_unique(), "the log must not keep a reference to the frame");
}

async fn confirmed_entries_survive_restart(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    let entries: Vec<_> = (0..300).map(|index| entry(1 + index / 100, index, 200)).collect();
    for records in entries.chunks(7) {
        append(&group, records.to_vec()).await.unwrap();
    }
    let mut storage = storage;
    drop(group);
    for _ in 0..3 {
        storage = host.restart(storage, &small_options()).await;
        assert_eq!(storage.groups(), [GROUP]);
        let group = storage.group(GROUP);
        assert_eq!(read_all(&group).await, entries);
        assert_eq!(group.last(), Some(id(3, 299)));
    }
}

async fn callbacks_are_called_in_order(host: Host) {
    let storage = host.start(&small_options()).await;
    let order = Arc::new(Mutex::new(Vec::new()));
    for index in 0..200 {
        for number in 0..3 {
            let (order, group) = (Arc::clone(&order), storage.group(GroupId::new(number)));
            let done = Box::new(move |result: std::io::Result<()>| {
                result.unwrap();
                order.lock().push((number, index));
            });
            group.append(vec![entry(1, index, 80)], done).unwrap();
        }
    }
    storage.close().await;
    let order = order.lock();
    let expected: Vec<_> = (0..200).flat_map(|index| (0..3).map(move |number| (number, index))).collect();
    assert_eq!(*order, expected);
}

async fn the_newest_vote_survives(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    assert_eq!(group.vote(), None);
    for vote in 0..5_u8 {
        group.save_vote(vec![vote; 20]).await.unwrap();
        assert_eq!(group.vote(), Some(vec![vote; 20]));
    }
    // Fill several segments. The vote must survive the retirement of the first one.
    let other = storage.group(GroupId::new(8));
    for index in 0..300 {
        append(&other, vec![entry(1, index, 300)]).await.unwrap();
    }
    other.purge(id(1, 299)).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.group(GROUP).vote(), Some(vec![4; 20]));
}

async fn append_with_index_gap_is_refused(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, vec![entry(1, 0, 10)]).await.unwrap();
    let refused = group.append(vec![entry(1, 1, 10), entry(1, 3, 10)], Box::new(|_| ())).unwrap_err();
    assert!(matches!(refused, StorageError::NotNext { expected: 2, got: 3, .. }), "{refused}");
    assert!(refused.is_refusal());
    assert_eq!(group.last(), Some(id(1, 0)));
    append(&group, vec![entry(1, 1, 10)]).await.unwrap();
}

async fn truncation_survives_restart(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, (0..20).map(|index| entry(1, index, 100)).collect()).await.unwrap();
    group.truncate_after(Some(9)).await.unwrap();
    assert_eq!(group.last(), Some(id(1, 9)));
    let storage = host.restart(storage, &small_options()).await;
    let group = storage.group(GROUP);
    assert_eq!(read_all(&group).await.len(), 10);
    append(&group, vec![entry(2, 10, 100)]).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    let group = storage.group(GROUP);
    assert_eq!(read_all(&group).await.last(), Some(&entry(2, 10, 100)));
    group.truncate_after(None).await.unwrap();
    assert_eq!(group.last(), None);
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.group(GROUP).last(), None);
}

async fn truncating_beyond_the_end_does_nothing(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, vec![entry(1, 0, 10)]).await.unwrap();
    group.truncate_after(Some(0)).await.unwrap();
    group.truncate_after(Some(99)).await.unwrap();
    group.truncate_after(Some(u64::MAX - 1)).await.unwrap();
    assert_eq!(group.last(), Some(id(1, 0)));
}

async fn purge_survives_restart(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, (0..20).map(|index| entry(1, index, 100)).collect()).await.unwrap();
    group.purge(id(1, 9)).await.unwrap();
    group.purge(id(1, 5)).await.unwrap();
    for round in 0..2 {
        let group = storage.group(GROUP);
        assert_eq!((group.purged(), group.last()), (Some(id(1, 9)), Some(id(1, 19))), "{round}");
        assert!(group.read(9, 20, 1 << 20).await.unwrap().is_empty());
        assert_eq!(group.entry(9).await.unwrap(), None);
        assert_eq!(read_all(&group).await.len(), 10);
    }
    let storage = host.restart(storage, &small_options()).await;
    let group = storage.group(GROUP);
    assert_eq!((group.purged(), group.last()), (Some(id(1, 9)), Some(id(1, 19))));
    assert_eq!(read_all(&group).await.first(), Some(&entry(1, 10, 100)));
}

async fn purge_beyond_end_advances_last_log_id(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, vec![entry(1, 0, 10)]).await.unwrap();
    group.purge(id(3, 50)).await.unwrap();
    assert_eq!(group.last(), Some(id(3, 50)));
    append(&group, vec![entry(3, 51, 10)]).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    let group = storage.group(GROUP);
    assert_eq!((group.purged(), group.last()), (Some(id(3, 50)), Some(id(3, 51))));
    assert_eq!(read_all(&group).await, [entry(3, 51, 10)]);
}

async fn reads_are_bounded_by_bytes(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, (0..10).map(|index| entry(1, index, 100)).collect()).await.unwrap();
    let count = async |from, to, max| group.read(from, to, max).await.unwrap().len();
    assert_eq!(count(0, 10, 350).await, 3);
    assert_eq!(count(0, 10, 1).await, 1);
    assert_eq!(count(4, 6, 1000).await, 2);
    assert_eq!(count(8, 99, 1000).await, 2);
    assert_eq!(count(10, 99, 1000).await, 0);
    assert_eq!(group.log_bytes_since(6), 300);
    assert_eq!(group.log_bytes_since(99), 0);
}

async fn evicted_entries_are_read_from_disk(host: Host) {
    let storage = host.start(&small_options()).await;
    let (group, other) = (storage.group(GROUP), storage.group(GroupId::new(8)));
    for index in 0..100 {
        append(&group, vec![entry(1, index, 500)]).await.unwrap();
        append(&other, vec![entry(2, index, 300)]).await.unwrap();
    }
    assert!(storage.stats().cache_bytes <= small_options().cache_bytes);
    assert_eq!(read_all(&group).await, (0..100).map(|index| entry(1, index, 500)).collect::<Vec<_>>());
    assert_eq!(other.entry(3).await.unwrap(), Some(body(2, 3, 300)));
}

async fn an_entry_larger_than_a_segment_is_kept(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    append(&group, vec![entry(1, 0, 10), entry(1, 1, 50_000), entry(1, 2, 10)]).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    let entries = read_all(&storage.group(GROUP)).await;
    assert_eq!(entries, [entry(1, 0, 10), entry(1, 1, 50_000), entry(1, 2, 10)]);
}

async fn an_oversized_entry_is_refused(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    let refused = group.append(vec![entry(1, 0, (32 << 20) + 1)], Box::new(|_| ())).unwrap_err();
    assert!(matches!(refused, StorageError::TooLarge { .. }), "{refused}");
    append(&group, vec![entry(1, 0, 10)]).await.unwrap();
}

async fn group_logs_are_isolated(host: Host) {
    let storage = host.start(&small_options()).await;
    for number in 0..20 {
        append(&storage.group(GroupId::new(number)), vec![block(number, 0, 100)]).await.unwrap();
    }
    storage.group(GroupId::new(3)).truncate_after(None).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    for number in 0..20 {
        let entries = read_all(&storage.group(GroupId::new(number))).await;
        assert_eq!(entries, if number == 3 { vec![] } else { vec![block(number, 0, 100)] });
    }
}

async fn removed_group_retains_only_vote_and_last_log_id(host: Host) {
    let storage = host.start(&small_options()).await;
    for number in [7, 8] {
        let group = storage.group(GroupId::new(number));
        group.save_vote(vec![1]).await.unwrap();
        append(&group, vec![block(1, 0, 100)]).await.unwrap();
        group.write_snapshot(vec![1], id(1, 0), Vec::new()).await.unwrap();
    }
    let stale_handle = storage.group(GROUP);
    storage.remove_group(GROUP).await.unwrap();
    let checkpoint =
        Checkpoint { applied: id(1, 0), meta: Vec::new(), rows: Vec::new(), dropped: Vec::new() };
    assert!(matches!(stale_handle.checkpoint(checkpoint).await, Err(StorageError::Closed)));
    assert!(matches!(
        stale_handle.write_snapshot(vec![1], id(1, 0), Vec::new()).await,
        Err(StorageError::Closed)
    ));
    assert_eq!(storage.groups(), [GroupId::new(8)]);
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.groups(), [GroupId::new(8)]);
    let group = storage.group(GROUP);
    assert_eq!((group.last(), group.snapshot().await.unwrap()), (None, None));
    // A returning replica is the same voter. It keeps its vote and must catch up to its old last entry.
    assert_eq!((group.vote(), group.catch_up_target()), (Some(vec![1]), Some(id(1, 0))));
    append(&group, vec![entry(0, 0, 10)]).await.unwrap();
    assert_eq!(group.catch_up_target(), Some(id(1, 0)));
    group.save_vote(vec![2]).await.unwrap();
    storage.remove_group(GROUP).await.unwrap();
    let group = storage.group(GROUP);
    assert_eq!(
        (group.vote(), group.catch_up_target()),
        (Some(vec![2]), Some(id(1, 0))),
        "the highest log ID is kept"
    );
    append(&group, vec![entry(2, 0, 10)]).await.unwrap();
    assert_eq!(group.catch_up_target(), None);
    let storage = host.restart(storage, &small_options()).await;
    storage.forget_departed_groups(|group| group == GROUP).await.unwrap();
    storage.remove_group(GroupId::new(8)).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    let (back, gone) = (storage.group(GroupId::new(8)), storage.group(GROUP));
    assert_eq!((back.catch_up_target(), gone.vote(), gone.catch_up_target()), (Some(id(1, 0)), None, None));
}

async fn snapshot_of_unknown_group_is_deleted_at_restart(host: Host) {
    let storage = host.start(&small_options()).await;
    storage.group(GROUP).write_snapshot(vec![1], id(1, 0), Vec::new()).await.unwrap();
    let storage = host.restart(storage, &small_options()).await;
    assert_eq!(storage.group(GROUP).snapshot().await.unwrap(), None);
}

async fn closed_storage_rejects_calls(host: Host) {
    let storage = host.start(&small_options()).await;
    let group = storage.group(GROUP);
    let done = start_append(&group, vec![entry(1, 0, 10)]);
    storage.close().await;
    done.await.unwrap().unwrap();
    assert!(matches!(group.save_vote(vec![1]).await, Err(StorageError::Closed)));
    assert!(append(&group, vec![entry(1, 1, 10)]).await.is_err());
}
