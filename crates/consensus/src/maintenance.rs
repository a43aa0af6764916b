//! The maintenance task of one replica: it triggers checkpoints (writes of the changed rows) and snapshots (files with
//! all rows), and purges the log that a snapshot covers.

use crate::options::ConsensusOptions;
use crate::replica::Replica;
use crate::type_config::Raft;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Runs until `stop` changes, Raft stops or the storage fails.
///
/// The task sleeps while no entries are applied, so an idle group causes no wake-ups.
pub(crate) async fn maintain(replica: Arc<Replica>, raft: Raft, mut stop: watch::Receiver<bool>) {
    let options = &*replica.options;
    let mut snapshots = raft.watch_snapshot_progress();
    // The node may have stopped between its last snapshot and the purge.
    purge(&replica, &raft).await;
    loop {
        let deadline = replica.checkpoint_deadline(options);
        tokio::select! {
            biased;
            _ = stop.changed() => return,
            written = snapshots.changed() => match written {
                Ok(()) => purge(&replica, &raft).await,
                Err(_) => return,
            },
            () = replica.log_released.notified() => purge(&replica, &raft).await,
            () = replica.maintenance_wakeup.notified() => {}
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
        }
        if replica.is_checkpoint_due(options) && replica.checkpoint().await.is_err() {
            // The storage has already reported its failure to the registry. After a panic, the replica stops by itself.
            return;
        }
        if replica.is_snapshot_due(options) && raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

/// Asks openraft to purge the log up to the last snapshot, except for entries that followers may need.
async fn purge(replica: &Replica, raft: &Raft) {
    let Some(snapshot) = raft.watch_snapshot_progress().get().map(|id| id.index) else { return };
    let upto = purge_point(replica, &replica.options, snapshot);
    let purged = replica.storage.purged().map(|id| id.index);
    if purged.is_none_or(|purged| purged < upto) {
        replica.purge_target.fetch_max(upto, Ordering::Relaxed);
        // Fails only if Raft has stopped.
        drop(raft.trigger().purge_log(upto).await);
    }
}

/// Returns the last index to purge, given a snapshot at index `snapshot`.
///
/// A tail of the log is retained for followers that are slightly behind. The entries that a follower needs next are retained
/// too while it receives entries or a snapshot, unless they exceed [`ConsensusOptions::catch_up_bytes`]. Without them, it
/// would need another snapshot, and under steady load it would never catch up.
pub(crate) fn purge_point(replica: &Replica, options: &ConsensusOptions, snapshot: u64) -> u64 {
    let purged = replica.storage.purged().map(|id| id.index);
    let by_entries = snapshot.saturating_sub(options.tail_entries);
    let by_bytes = first_within(purged.map_or(0, |index| index + 1), snapshot, |index| {
        replica.storage.log_bytes_since(index)
            <= options.tail_bytes.min(replica.tail_bytes.load(Ordering::Relaxed))
    });
    let upto = by_entries.max(by_bytes);

    let bytes_max = options.catch_up_bytes.min(replica.catch_up_bytes.load(Ordering::Relaxed));
    let is_within_limit = |at: &u64| replica.storage.log_bytes_since(*at) <= bytes_max;
    replica.log_retention_points().into_iter().filter(is_within_limit).fold(upto, u64::min)
}

/// Returns the smallest index in `from..=to` that satisfies the monotonic predicate `within`, or `to` if none does.
fn first_within(from: u64, to: u64, within: impl Fn(u64) -> bool) -> u64 {
    let (mut low, mut high) = (from.min(to), to);
    while low < high {
        let middle = low + (high - low) / 2;
        if within(middle) { high = middle } else { low = middle + 1 }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::first_within;

    #[test]
    fn first_within_finds_the_first_matching_index() {
        assert_eq!(first_within(0, 100, |index| index >= 37), 37);
        assert_eq!(first_within(0, 100, |_| true), 0);
        assert_eq!(first_within(0, 100, |_| false), 100);
        assert_eq!(first_within(200, 100, |_| true), 100);
    }
}
