//! Finds sparse log entries: entries that stay on disk although most of their bytes are no longer needed.
//!
//! A [`Block`] (consecutive messages of a topic in one entry) counts its unsettled messages, but does not
//! know which they are; an index of them would slow down every ack. So the leader periodically searches the
//! blocks and the queues' runs, and names the runs that it found in its proposal. Replicas check that
//! the named runs still add up to the block's count.

use super::BlockId;
use crate::op::{RunLocation, RunRef};
use crate::paged::Keyed;
use crate::vhost::{Block, CompactableBlock, ReadyRun, Topic, VhostState};
use quorate_types::{Millis, QueueId, TopicId};
use std::collections::BTreeMap;

/// One search collects at most about this many blocks, to bound its memory. The next search finds the others.
const BLOCKS_MAX: u64 = 100_000;

/// If the sizes in a block differ, only the runs tell whether its entry is sparse. One search examines about this many unsettled
/// messages of such entries, and the next search continues after them.
const DOUBTFUL_MESSAGES_MAX: u64 = 200_000;

/// A search for sparse entries in bounded steps. The virtual host may change between two steps.
#[derive(Debug)]
pub struct SparseSearch {
    stored_until: Millis,
    waste_bytes_min: u64,
    phase: Phase,
    /// The first index for [`DOUBTFUL_MESSAGES_MAX`].
    doubtful_from: u64,
    /// The log entries that may be sparse, by index.
    candidates: BTreeMap<u64, Candidate>,
    /// The runs that were found for each block of a sparse entry.
    runs: BTreeMap<BlockId, FoundRuns>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// List the log entries from this index on.
    Entries(u64),
    /// Add up the needed bytes of each entry, from this block on.
    Measure(BlockId),
    /// List the blocks of the sparse entries, from this block on.
    Collect(BlockId),
    /// Visit the runs of queues from this one on.
    Runs(RunRef),
    /// Return the sparse entries.
    Results,
}

const FIRST_BLOCK: BlockId = (TopicId::new(0), 0);
const FIRST_RUN: RunRef = RunRef { queue: QueueId::new(0), location: RunLocation::Queued(0) };

/// The state of the search for one log entry.
#[derive(Debug, Default)]
struct Candidate {
    bytes: u64,
    block_count: u64,
    /// The needed bytes are between these two. A message counts once for each queue or topic that needs it.
    needed_bytes_min: u64,
    needed_bytes_max: u64,
    unsettled: u64,
    blocks: Vec<BlockId>,
}

/// The runs that contain messages of one block.
#[derive(Debug)]
struct FoundRuns {
    /// The offset at which the block ends.
    block_end: u64,
    runs: Vec<RunRef>,
}

impl Candidate {
    fn is_sparse(&self, needed_bytes: u64, waste_bytes_min: u64) -> bool {
        let waste = self.bytes.saturating_sub(needed_bytes);
        waste > needed_bytes && waste >= waste_bytes_min
    }
}

impl SparseSearch {
    /// Creates a search for entries whose messages were stored no later than `stored_until`. More than half of an
    /// entry's bytes, and at least `waste_bytes_min`, must be unneeded.
    pub fn new(stored_until: Millis, waste_bytes_min: u64) -> Self {
        Self {
            stored_until,
            waste_bytes_min,
            phase: Phase::Entries(0),
            doubtful_from: 0,
            candidates: BTreeMap::new(),
            runs: BTreeMap::new(),
        }
    }

    /// Begins the next search.
    pub fn restart(&mut self, stored_until: Millis) {
        *self = Self { doubtful_from: self.doubtful_from, ..Self::new(stored_until, self.waste_bytes_min) };
    }

    /// Visits about `visits_max` entries, blocks or runs at log time `now`. Returns the blocks to compact, which are often
    /// none, or `None` when the search has ended.
    pub fn step(
        &mut self,
        vhost: &VhostState,
        visits_max: usize,
        now: Millis,
    ) -> Option<Vec<CompactableBlock>> {
        self.phase = match self.phase {
            Phase::Entries(from) => self.list_entries(vhost, from, visits_max),
            _ if self.candidates.is_empty() => return None,
            Phase::Measure(from) => self.measure(vhost, from, visits_max, now),
            Phase::Collect(from) => self.collect(vhost, from, visits_max),
            Phase::Runs(from) => self.visit_runs(vhost, from, visits_max),
            Phase::Results => return Some(self.next_result(vhost, now).unwrap_or_default()),
        };

        Some(Vec::new())
    }

    /// Copying only some blocks of an entry would free nothing, so this returns all or none.
    fn next_result(&mut self, vhost: &VhostState, now: Millis) -> Option<Vec<CompactableBlock>> {
        let (_, candidate) = self.candidates.pop_last()?;
        let blocks = candidate
            .blocks
            .iter()
            .map(|block| vhost.needed_part(*block, self.runs.remove(block)?.runs, now));
        let blocks: Vec<CompactableBlock> = blocks.collect::<Option<_>>()?;

        candidate
            .is_sparse(blocks.iter().map(|block| block.bytes).sum(), self.waste_bytes_min)
            .then_some(blocks)
    }

    fn list_entries(&mut self, vhost: &VhostState, from: u64, visits_max: usize) -> Phase {
        for (visits, (index, entry)) in vhost.entries.starting_from(from).enumerate() {
            if visits == visits_max {
                return Phase::Entries(index);
            }

            let candidate =
                Candidate { bytes: entry.bytes.into(), block_count: entry.blocks, ..Candidate::default() };
            if candidate.is_sparse(0, self.waste_bytes_min) {
                self.candidates.insert(index, candidate);
            }
        }

        Phase::Measure(FIRST_BLOCK)
    }

    fn measure(&mut self, vhost: &VhostState, from: BlockId, visits_max: usize, now: Millis) -> Phase {
        for (visits, (topic, (first, block))) in blocks_from(&vhost.topics, from).enumerate() {
            if visits == visits_max {
                return Phase::Measure((topic.id(), first));
            }
            let Some(candidate) = self.candidates.get_mut(&block.index) else { continue };

            let needed = if topic.must_retain_all(first, &block, now) {
                u64::MAX
            } else {
                block.unsettled + u64::from(block.newest_count)
            };
            let [min, max] =
                block.size_bounds().map(|size| needed.saturating_mul(size).min(block.bytes.into()));

            candidate.needed_bytes_min += min;
            candidate.needed_bytes_max += max;
            candidate.unsettled += block.unsettled + u64::from(block.newest_count);

            if block.timestamp > self.stored_until
                || !candidate.is_sparse(candidate.needed_bytes_min, self.waste_bytes_min)
            {
                self.candidates.remove(&block.index);
            }
        }

        self.choose_candidates();
        Phase::Collect(FIRST_BLOCK)
    }

    fn choose_candidates(&mut self) {
        let from = std::mem::take(&mut self.doubtful_from);
        let mut blocks = 0;
        let mut doubtful = 0;

        self.candidates.retain(|&index, candidate| {
            if blocks >= BLOCKS_MAX {
                return false;
            }

            if !candidate.is_sparse(candidate.needed_bytes_max, self.waste_bytes_min) {
                if index < from || doubtful >= DOUBTFUL_MESSAGES_MAX {
                    return false;
                }
                doubtful += candidate.unsettled;
                self.doubtful_from = index + 1;
            }
            blocks += candidate.block_count;
            true
        });

        if doubtful < DOUBTFUL_MESSAGES_MAX && blocks < BLOCKS_MAX {
            self.doubtful_from = 0;
        }
    }

    fn collect(&mut self, vhost: &VhostState, from: BlockId, visits_max: usize) -> Phase {
        for (visits, (topic, (first, block))) in blocks_from(&vhost.topics, from).enumerate() {
            if visits == visits_max {
                return Phase::Collect((topic.id(), first));
            }

            if let Some(candidate) = self.candidates.get_mut(&block.index) {
                candidate.blocks.push((topic.id(), first));
                self.runs.insert(
                    (topic.id(), first),
                    FoundRuns { block_end: first + u64::from(block.count), runs: Vec::new() },
                );
            }
        }

        Phase::Runs(FIRST_RUN)
    }

    fn visit_runs(&mut self, vhost: &VhostState, from: RunRef, visits_max: usize) -> Phase {
        let mut visits = 0;

        for (&id, queue) in vhost.queues.range(from.queue..) {
            let first = if id == from.queue { from.location } else { FIRST_RUN.location };

            for (location, ReadyRun { topic, offset, count, .. }) in queue.located_runs(first) {
                let run_ref = RunRef { queue: id, location };
                if visits >= visits_max {
                    return Phase::Runs(run_ref);
                }
                visits += 1;

                let earlier_blocks = self.runs.range_mut((topic, 0)..(topic, offset + count)).rev();
                for (_, found) in earlier_blocks.take_while(|(_, found)| found.block_end > offset) {
                    found.runs.push(run_ref);
                    visits += 1;
                }
            }
        }

        Phase::Results
    }
}

/// The blocks of all topics from this one on.
fn blocks_from(
    topics: &BTreeMap<TopicId, Topic>,
    (first_topic, first_offset): BlockId,
) -> impl Iterator<Item = (&Topic, Keyed<'_, Block>)> {
    topics.range(first_topic..).flat_map(move |(id, topic)| {
        let from = if *id == first_topic { first_offset } else { 0 };
        topic.blocks().starting_from(from).map(move |block| (topic, block))
    })
}
