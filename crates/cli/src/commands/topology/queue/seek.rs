//! `quorate queue seek`: moves a queue to another position and waits until it has caught up.
//!
//! After a seek, the cluster routes the retained messages of each bound topic to the queue again. This
//! is called a backfill.

use crate::output::failure::Failure;
use crate::output::{Output, counted};
use quorate_client::syntax::Command;
use quorate_client::{Client, Start, v1};
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two checks of the progress. It is short enough that a small seek seems instant.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Refuses to move a queue back that has no binding. No topic would deliver its messages again.
pub(super) async fn refuse_without_bindings(client: &Client, name: &str, to: Start) -> Result<(), Failure> {
    if to == Start::Latest || !client.describe_queue(name).await?.bindings.is_empty() {
        return Ok(());
    }

    let purge = Command::new("queue purge").argument(name);
    Err(Failure::Usage(format!(
        "queue {name} has no binding, so a seek can only delete its messages: to do that, run `{purge}`"
    )))
}

/// Refuses a seek that would remove unsettled messages and not deliver them again.
pub(super) async fn refuse_deletion(client: &Client, name: &str, to: Start) -> Result<(), Failure> {
    let deleted = client.preview_seek(name, to).await?;
    if deleted == 0 {
        return Ok(());
    }

    let deleted = counted(deleted, "unsettled message");
    Err(Failure::Usage(format!(
        "the seek can delete {deleted} of queue {name} without delivering them again: add --yes to delete them"
    )))
}

/// Moves the queue and waits until the move is complete.
///
/// The cluster answers a seek when it is committed. It then removes the old messages and routes the retained ones in
/// steps. `timeout` limits the time without progress, so a large seek may take longer.
pub(super) async fn run(
    client: &Client,
    name: &str,
    to: Start,
    timeout: Duration,
    output: Output,
) -> Result<(), Failure> {
    let routed_before = client.describe_queue(name).await?.counters().routed;
    let purged = client.seek_queue(name, to).await?;
    let mut current = client.describe_queue(name).await?;
    let goal = Goal { routed_before, backfill_ends: current.backfills.clone() };
    let spinner = output.spinner("seeking");
    let (mut least_remaining, mut last_progress) = (u64::MAX, Instant::now());
    while let remaining @ 1.. = goal.remaining(&current) {
        if remaining < least_remaining {
            (least_remaining, last_progress) = (remaining, Instant::now());
            spinner.set_message(format!("seeking: {remaining} messages to go"));
        } else if last_progress.elapsed() >= timeout {
            let describe = Command::new("queue describe").argument(name);
            let waited_for = format!(
                "the seek is committed and continues, with {remaining} messages to go; \
                 watch it with `{describe}`"
            );
            return Err(Failure::WaitTimedOut { after: timeout, waited_for });
        }
        sleep(POLL_INTERVAL).await;
        current = client.describe_queue(name).await?;
    }
    spinner.finish_and_clear();
    let unsettled = current.counters().unsettled();
    let paused = current.backfills.iter().filter(|backfill| backfill.paused);
    let unrouted: u64 = paused.map(|backfill| backfill.next_offset.saturating_sub(backfill.offset)).sum();

    let mut text =
        format!("moved queue {name}: removed {purged} unsettled messages, and it now has {unsettled}");
    if unrouted > 0 {
        text += &format!("; up to {unrouted} more follow as consumers take these");
    }

    output.result(text, &Outcome { messages: purged, unsettled, not_yet_routed: unrouted })
}

#[derive(Serialize)]
struct Outcome {
    /// Number of unsettled messages that the seek has removed.
    messages: u64,
    unsettled: u64,
    not_yet_routed: u64,
}

/// The state in which a seek is complete.
struct Goal {
    /// The number of messages that were routed before the seek. The seek removes the unsettled ones.
    routed_before: u64,
    /// The backfills right after the seek. Their `next_offset` is the goal, so that later publishes do not prolong the
    /// wait.
    backfill_ends: Vec<v1::Backfill>,
}

impl Goal {
    /// The number of messages that still have to be removed or routed. A paused backfill waits for consumers, so its
    /// messages do not count.
    fn remaining(&self, current: &v1::Queue) -> u64 {
        let counters = current.counters();
        let to_remove =
            self.routed_before.saturating_sub(counters.routed.saturating_sub(counters.unsettled()));
        let to_route = current.backfills.iter().filter(|cursor| !cursor.paused).filter_map(|cursor| {
            let end = self.backfill_ends.iter().find(|end| end.topic == cursor.topic)?;
            Some(end.next_offset.saturating_sub(cursor.offset))
        });
        to_remove + to_route.sum::<u64>()
    }
}
