//! The background task that slowly rereads the entries that are still needed and not cached, so that damage
//! is found while other replicas can still repair it. This includes the live blocks of purged entries.

use super::Log;
use super::read::{PendingRead, adjacent_entries};
use crate::error::Result;
use quorate_types::GroupId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Bytes verified in one step. With [`STEP_PAUSE`] this gives about 4 MiB per second at most, which leaves the disk
/// free for other work.
const STEP_BYTES: u64 = 1 << 20;
/// Maximum number of entries in one step. It bounds how long the log's state is locked.
const STEP_ENTRIES: usize = 4096;
const STEP_PAUSE: Duration = Duration::from_millis(250);

/// Runs until it fails, at the latest because the log is closed or stopped.
pub(super) async fn run(log: Arc<Log>) -> Result<()> {
    loop {
        let groups: Vec<GroupId> = log.state.lock().groups.keys().copied().collect();
        for group in groups {
            let mut from = Some(0);
            while let Some(index) = from {
                from = log.verify_step(group, index).await?;
                pause(&log, STEP_PAUSE).await?;
            }
        }
        pause(&log, log.options.verify_every).await?;

        // Like pre-filling, this index is not worth stopping a node whose disk is full.
        if let Err(error) = log.index_active_segment().await {
            tracing::warn!(%error, "could not index the newest segment");
        }
    }
}

/// Sleeps for `duration`. Fails if the log has been closed or stopped.
async fn pause(log: &Log, duration: Duration) -> Result<()> {
    drop(timeout(duration, log.wake_verifier.notified()).await);
    log.state.lock().check_usable()
}

impl Log {
    /// Verifies a batch of a group's entries, starting at index `from`, and reports the damaged ones. Returns the index
    /// at which to continue, or `None` at the end of the log.
    pub(crate) async fn verify_step(&self, group: GroupId, from: u64) -> Result<Option<u64>> {
        let (mut reads, mut bytes, mut next) = (Vec::new(), 0, None);
        {
            let state = self.lock_if_usable()?;
            let slots = state.groups.get(&group).into_iter().flat_map(|group| group.slots_from(from));
            for (count, (index, slot)) in slots.enumerate() {
                if bytes >= STEP_BYTES || count == STEP_ENTRIES {
                    next = Some(index);
                    break;
                }
                if slot.bytes.is_none() && slot.location.is_some() {
                    bytes += u64::from(slot.len);
                    reads.push(PendingRead::new(index, slot));
                }
            }
        }
        let mut rest = reads.as_slice();
        while let Some(location) = rest.first().and_then(|first| first.location) {
            let extents = adjacent_entries(rest, location);
            let (batch, remaining) = rest.split_at(extents.len().max(1).min(rest.len()));
            rest = remaining;
            let Some(bodies) = self.read_adjacent(location.segment, &extents).await? else { continue };
            for (read, body) in batch.iter().zip(bodies) {
                if let (None, Some(location)) = (body, read.location) {
                    self.report_damage(group, read.id.index, location);
                }
            }
        }
        self.state.lock().counters.verified_bytes += bytes;
        Ok(next)
    }
}
