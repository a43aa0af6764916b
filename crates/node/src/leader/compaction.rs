//! Compaction by key: copies the messages that are still needed out of log entries that are mostly superseded.
//!
//! A compacted topic retains only the newest message of each key, but that message keeps its whole log entry on disk.
//! If little else in an entry is needed, the leader copies the needed messages into a new entry, a few entries at a
//! time, so that the old entries can be deleted. It starts when that frees enough bytes. If retention or a backfill
//! still needs the old entries, it tries again later. At the start of its term and then once an hour, it also rewrites
//! the blocks that keep expired tombstones on disk, however little that frees.
//!
//! A *tombstone* is a message that deletes its key. A *block* holds a topic's payloads in one entry. A *step*
//! copies a bounded amount and makes one proposal.

use super::block_work::{LeaderTerm, StepResult};
use super::rewrite::RewriteBatch;
use quorate_machine::{CompactedBlock, Machine, Op, ShardOp};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum number of entries that one step examines.
const STEP_ENTRIES_MAX: usize = 64;
/// Time between two searches for blocks that keep expired tombstones on disk. It can be long, because tombstones are
/// retained for a long time anyway.
const TOMBSTONE_SEARCH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The delay when the old entries are still needed, and between two steps that rewrite tombstones.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Compacts a group's topics until the term ends, whenever that frees at least `bytes_min` or releases expired
/// tombstones.
pub(super) async fn run(term: &LeaderTerm, bytes_min: u64) {
    let mut compactable_bytes = term.group.compactable_bytes();
    let (mut tombstone_search_at, mut last_examined) = (Instant::now() + RETRY_AFTER, None);
    loop {
        let enough_bytes = compactable_bytes.wait_for(|bytes| *bytes >= bytes_min.max(1));
        // The bytes that can be freed before this step. `None` if the step searches for tombstones.
        let freeable = match timeout_at(tombstone_search_at, enough_bytes).await {
            Ok(Ok(bytes)) if Instant::now() < tombstone_search_at => Some(*bytes),
            // Search for tombstones on schedule, even if there are always bytes to free.
            Ok(Ok(_)) | Err(_) => None,
            Ok(Err(_)) => return,
        };
        if term.has_ended() {
            return;
        }
        let step = step(term, freeable.is_none(), &mut last_examined);
        let Some(has_proposed) = term.run_step(step).await else { continue };
        if freeable.is_none() {
            let wait = if has_proposed { RETRY_AFTER } else { TOMBSTONE_SEARCH_INTERVAL };
            tombstone_search_at = Instant::now() + wait;
        } else if freeable.is_some_and(|before| *compactable_bytes.borrow() >= before) {
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Copies from the entries after `last_examined`, or from the blocks that keep expired tombstones on disk.
async fn step(term: &LeaderTerm, is_tombstone_search: bool, last_examined: &mut Option<u64>) -> StepResult {
    // The log's time does not advance while nothing is proposed, so use the wall clock as well.
    let wall = term.gateway.leader_clock().wall();
    let find_blocks = |m: &Machine| {
        m.shard().map(|shard| {
            if is_tombstone_search {
                (shard.blocks_delaying_tombstones(STEP_ENTRIES_MAX, m.now().max(wall)), *last_examined)
            } else {
                shard.compactable_blocks(*last_examined, STEP_ENTRIES_MAX, m.now())
            }
        })
    };
    let (blocks, last) = term.group.read(find_blocks).unwrap_or_default();
    *last_examined = last;
    let mut batch = RewriteBatch::<CompactedBlock>::new(Arc::clone(&term.messages));
    for block in blocks {
        if batch.is_full(&block) {
            // The next step begins with this entry.
            *last_examined = block.index.checked_sub(1);
            break;
        }
        batch.add(block).await?;
    }
    Ok(batch.finish(|blocks| Op::Shard(ShardOp::Compact { blocks })))
}
