//! Copies stored messages into new log entries, so that their old entries can be deleted.
//!
//! One task takes turns among the [`Source`]s of such work. A *step* reads a bounded amount from one source, and makes one
//! proposal. The state machine applies a copy only if its block has not changed since it was read.

mod batch;
mod sparse;

use super::block_work::{LeaderTerm, StepResult};
use crate::config::Config;
use batch::{RewriteBatch, STEP_BYTES_MAX};
use quorate_machine::{CompactableBlock, Machine};
use sparse::SparseEntries;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Maximum number of entries that one step examines for superseded messages.
const STEP_ENTRIES_MAX: usize = 64;
/// Maximum number of blocks that one step moves. Publishes wait for about 2 ms while a node applies the result.
const STEP_MOVES_MAX: u64 = 4_096;
/// Time between two searches for blocks that keep expired tombstones on disk. It can be long, because tombstones are
/// retained for a long time anyway.
const TOMBSTONE_SEARCH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The pause of a source whose entries are still needed, and between two steps for tombstones.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A kind of log entry that is worth rewriting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// Entries that compacted topics need only for a few newest messages of keys.
    Superseded,
    /// Blocks that keep expired tombstones on disk, however little rewriting them frees.
    Tombstones,
    /// Entries that stay on disk for a few unsettled messages or dead letters.
    Sparse,
    /// Small entries, which take more memory than their messages.
    Small,
}

/// Rewrites a group's entries until the term ends.
pub(super) async fn run(term: &LeaderTerm, config: &Config) {
    let mut compactable_bytes = term.group.compactable_bytes();
    let mut needs_merge = term.group.needs_merge();
    let sparse = SparseEntries::new(config.compaction_bytes_min);
    let mut rewriter = Rewriter { term, sparse, last_superseded: None, next_small: 0 };

    let start = Instant::now();
    let mut not_before = BTreeMap::from([
        (Source::Superseded, start),
        (Source::Tombstones, start + RETRY_AFTER),
        (Source::Sparse, start),
        (Source::Small, start),
    ]);

    while !term.has_ended() {
        let freeable_bytes = *compactable_bytes.borrow_and_update();
        let has_small_entries = *needs_merge.borrow_and_update();
        let may_have_work = |source: &Source| match source {
            Source::Superseded => freeable_bytes >= config.compaction_bytes_min.max(1),
            Source::Small => has_small_entries,
            Source::Tombstones | Source::Sparse => true,
        };

        let next =
            not_before.iter_mut().filter(|(source, _)| may_have_work(source)).min_by_key(|(_, at)| **at);
        let Some((&source, at)) = next else { return };

        if Instant::now() < *at {
            tokio::select! {
                biased;
                () = sleep_until(*at) => {}
                Ok(()) = compactable_bytes.changed() => {}
                Ok(()) = needs_merge.changed() => {}
            }
            continue;
        }

        let has_proposed = term.run_step(rewriter.step(source)).await;
        let pause = match (source, has_proposed) {
            (Source::Tombstones, Some(false)) => TOMBSTONE_SEARCH_INTERVAL,
            (Source::Tombstones, Some(true)) | (Source::Small, Some(false)) => RETRY_AFTER,
            (Source::Superseded, Some(_)) if *compactable_bytes.borrow() >= freeable_bytes => RETRY_AFTER,
            (Source::Sparse, Some(_)) if rewriter.sparse.has_finished_search() => config.compaction_interval,
            _ => Duration::ZERO,
        };
        *at = Instant::now() + pause;
    }
}

/// Where each source continues.
struct Rewriter<'a> {
    term: &'a LeaderTerm,
    sparse: SparseEntries,
    /// The last entry that was examined for superseded messages.
    last_superseded: Option<u64>,
    /// The log index from which small entries are moved.
    next_small: u64,
}

impl Rewriter<'_> {
    async fn step(&mut self, source: Source) -> StepResult {
        let mut batch = RewriteBatch::new(Arc::clone(&self.term.messages));

        match source {
            Source::Superseded => {
                for block in self.find_superseded() {
                    if !batch.has_room_for(&block) {
                        // The next step begins with this entry.
                        self.last_superseded = block.index.checked_sub(1);
                        break;
                    }
                    batch.compact(block).await?;
                }
            }
            Source::Tombstones => {
                for block in self.find_tombstone_delays() {
                    if batch.has_room_for(&block) {
                        batch.compact(block).await?;
                    }
                }
            }
            Source::Sparse => self.sparse.fill(&mut batch, &self.term.group).await?,
            Source::Small => {
                // Without entries, the next step starts again with the oldest one.
                let from = std::mem::take(&mut self.next_small);
                let find =
                    |m: &Machine| Some(m.vhost()?.entries_to_move(from, STEP_BYTES_MAX, STEP_MOVES_MAX));

                for entry in self.term.group.read(find).unwrap_or_default() {
                    // An entry that cannot be read must not hold up the others.
                    self.next_small = entry.index() + 1;
                    batch.move_entry(entry).await?;
                }
            }
        }

        Ok(batch.finish())
    }

    fn find_superseded(&mut self) -> Vec<CompactableBlock> {
        let find = |m: &Machine| {
            Some(m.vhost()?.compactable_blocks(self.last_superseded, STEP_ENTRIES_MAX, m.now()))
        };
        let (blocks, last) = self.term.group.read(find).unwrap_or_default();

        self.last_superseded = last;
        blocks
    }

    fn find_tombstone_delays(&self) -> Vec<CompactableBlock> {
        // The log's time does not advance while nothing is proposed, so use the wall clock as well.
        let wall = self.term.parts.leader_clock.wall();
        let find =
            |m: &Machine| Some(m.vhost()?.blocks_delaying_tombstones(STEP_ENTRIES_MAX, m.now().max(wall)));

        self.term.group.read(find).unwrap_or_default()
    }
}
