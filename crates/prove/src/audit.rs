//! Checks the state of the cluster at the end of `quorate prove`: the topic's messages as read through every node, the
//! counters of the queues, and the state hashes of the replicas of each Raft group.

use crate::checker::Checker;
use crate::error::ProveError;
use crate::history::History;
use crate::mqtt::DEVICE_ROUTING_KEY;
use crate::payload::MessageId;
use crate::progress::Progress;
use crate::verdict::Violations;
use quorate_client::{Client, ReadFrom, ReadOptions, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two checks of a queue or of the replicas.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait until all replicas have applied the same entries.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the whole topic through each client, and passes the id and offset of each message to `record`.
pub(crate) async fn read_back(
    clients: &[Client],
    topic: &str,
    history: &History,
    record: fn(&mut Checker, MessageId, u64),
    progress: &mut dyn Progress,
) -> Result<(), ProveError> {
    let mut count = 0_u64;
    for client in clients {
        let all = ReadOptions { from: ReadFrom::Oldest, limit: None, linearizable: true, key: None };
        let mut reader = client.read(topic, all);
        while let Some(stored) = reader.next().await.transpose()? {
            if stored.message.routing_key != DEVICE_ROUTING_KEY
                && let Some(id) = history.identify(&stored.message.payload)
            {
                record(&mut history.checker.lock(), id, stored.offset);
            }
            count += 1;
            if count.is_multiple_of(1_000) {
                progress.set_text(&format!("reading back: {count} messages"));
            }
        }
    }
    Ok(())
}

/// Waits until the queue has no unsettled messages, or until their number has not changed for `stall_timeout`.
pub(crate) async fn wait_until_settled(
    client: &Client,
    queue: &str,
    stall_timeout: Duration,
) -> Result<(), ProveError> {
    let mut last_change = (u64::MAX, Instant::now());
    loop {
        let unsettled = client.describe_queue(queue).await?.counters().unsettled();
        if unsettled == 0 {
            return Ok(());
        }
        if unsettled != last_change.0 {
            last_change = (unsettled, Instant::now());
        } else if last_change.1.elapsed() >= stall_timeout {
            // The checker counts the missing messages as lost.
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks the queues' counters and the replicas' state hashes, and adds any mismatch to `violations`.
///
/// Only replicas at the same log index can be compared. A replica that is still behind or unreachable after
/// [`CONVERGENCE_TIMEOUT`] is not a violation, so it may go unchecked. Returns whether all replicas were compared.
pub(crate) async fn check_consistency(
    client: &Client,
    queues: &[String],
    violations: &mut Violations,
) -> Result<bool, ProveError> {
    for queue in queues {
        let counters = client.describe_queue(queue).await?.counters();
        violations.not_conserved += u64::from(!adds_up(&counters));
    }
    let started = Instant::now();
    loop {
        let (diverged_groups, are_comparable) = compare_replicas(&client.serving_status().await?.groups);
        if diverged_groups > 0 || are_comparable || started.elapsed() >= CONVERGENCE_TIMEOUT {
            violations.replicas_differ += diverged_groups;
            return Ok(are_comparable);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if routed = ready + leased + delayed + dead + acked + expired + dead-lettered + dropped + purged.
fn adds_up(counters: &v1::QueueCounters) -> bool {
    let v1::QueueCounters { dead, acked, expired, dead_lettered, dropped, purged, .. } = *counters;
    counters.routed == counters.unsettled() + dead + acked + expired + dead_lettered + dropped + purged
}

/// Returns the number of groups in which replicas have different states at the same log index, and whether all replicas
/// of all groups could be compared.
fn compare_replicas(groups: &[v1::Group]) -> (u64, bool) {
    let mut diverged_groups = 0;
    let mut are_comparable = true;
    for group in groups {
        let mut states: BTreeMap<u64, u64> = BTreeMap::new();
        let reporting_replicas = group.replicas.iter().filter(|r| r.role() != v1::Role::Unknown);
        let mut has_diverged = false;
        for replica in reporting_replicas {
            let state = *states.entry(replica.applied_index).or_insert(replica.state_hash);
            has_diverged |= state != replica.state_hash;
        }
        diverged_groups += u64::from(has_diverged);
        are_comparable &= states.len() == 1 && group.replicas.iter().all(|r| r.role() != v1::Role::Unknown);
    }
    (diverged_groups, are_comparable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(replicas: &[(u64, u64)]) -> v1::Group {
        let replica = |&(applied_index, state_hash)| v1::Replica {
            applied_index,
            state_hash,
            role: v1::Role::Follower.into(),
            ..Default::default()
        };
        v1::Group { replicas: replicas.iter().map(replica).collect(), ..Default::default() }
    }

    #[test]
    fn replicas_are_compared_at_the_same_applied_index() {
        assert_eq!(compare_replicas(&[group(&[(5, 1), (5, 1), (5, 1)])]), (0, true));
        assert_eq!(compare_replicas(&[group(&[(5, 1), (4, 2), (5, 1)])]), (0, false));
        assert_eq!(compare_replicas(&[group(&[(5, 1), (5, 2), (4, 1)])]), (1, false));
        let mut silent = group(&[(5, 1), (0, 0)]);
        silent.replicas[1].role = v1::Role::Unknown.into();
        assert_eq!(compare_replicas(&[silent]), (0, false));
    }

    #[test]
    fn counters_must_add_up() {
        let counters = v1::QueueCounters { routed: 10, ready: 2, leased: 3, acked: 5, ..Default::default() };
        assert!(adds_up(&counters));
        assert!(!adds_up(&v1::QueueCounters { acked: 6, ..counters }));
    }
}
