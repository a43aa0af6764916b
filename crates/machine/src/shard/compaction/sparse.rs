//! Finds sparse log entries: entries that stay on disk for a few unsettled messages or dead letters.
//!
//! A [`Block`] (consecutive messages of a topic in one entry) counts its unsettled messages, but does not know which
//! they are; an index of them would slow down every ack. So the leader periodically searches the blocks and the
//! subscriptions' *runs* (consecutive messages in the same state), and names the runs that it found in its proposal.
//! Replicas check that the named runs still add up to the block's count.

use crate::op::{RunLocation, RunRef};
use crate::shard::{Block, CompactableBlock, MessageRange, ReadyRun, Shard, Subscription};
use quorate_types::{Millis, SubscriptionId, TopicId};
use std::collections::BTreeMap;

/// A block's topic and first offset.
type BlockId = (TopicId, u64);

/// A search for sparse entries in bounded steps. The shard may change between two steps.
#[derive(Debug)]
pub struct SparseSearch {
    stored_until: Millis,
    waste_bytes_min: u64,
    phase: Phase,
    /// Log entries that have unvisited blocks, by index.
    incomplete: BTreeMap<u64, Candidate>,
    /// The blocks of each sparse entry.
    sparse: Vec<Vec<BlockId>>,
    /// The runs that were found for each block of a sparse entry.
    runs: BTreeMap<BlockId, Vec<RunRef>>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Visit the blocks from this one on.
    Blocks(BlockId),
    /// Visit the runs of subscriptions from this one on.
    Runs(RunRef),
    /// Return the sparse entries.
    Results,
}

/// The blocks of one log entry that the search has visited so far.
#[derive(Debug, Default)]
struct Candidate {
    blocks: Vec<BlockId>,
    needed_bytes: u64,
    has_unsettled: bool,
}

impl SparseSearch {
    /// Creates a search for entries whose messages were stored no later than `stored_until`. More than half of an
    /// entry's bytes, and at least `waste_bytes_min`, must be unneeded.
    pub fn new(stored_until: Millis, waste_bytes_min: u64) -> Self {
        Self {
            stored_until,
            waste_bytes_min,
            phase: Phase::Blocks((TopicId::new(0), 0)),
            incomplete: BTreeMap::new(),
            sparse: Vec::new(),
            runs: BTreeMap::new(),
        }
    }

    /// Visits about `visits_max` blocks or runs at log time `now`. Returns the blocks to compact, which are often none, or
    /// `None` when the search has ended.
    pub fn step(&mut self, shard: &Shard, visits_max: usize, now: Millis) -> Option<Vec<CompactableBlock>> {
        self.phase = match self.phase {
            Phase::Blocks(from) => self.visit_blocks(shard, from, visits_max, now),
            Phase::Runs(from) if !self.sparse.is_empty() => self.visit_runs(shard, from, visits_max),
            Phase::Runs(_) | Phase::Results => {
                let blocks = self.sparse.pop()?.into_iter();
                let compactable =
                    blocks.map(|block| shard.compactable_block(block, self.runs.remove(&block)?, now));
                // Copying only some blocks of an entry would free nothing.
                return Some(compactable.collect::<Option<_>>().unwrap_or_default());
            }
        };
        Some(Vec::new())
    }

    fn visit_blocks(&mut self, shard: &Shard, from: BlockId, visits_max: usize, now: Millis) -> Phase {
        let blocks = shard.topics.range(from.0..).flat_map(|(id, topic)| {
            let first = if *id == from.0 { from.1 } else { 0 };
            topic.blocks.range(first..).map(move |(first, block)| (topic, *first, block))
        });
        for (visits, (topic, first, block)) in blocks.enumerate() {
            if visits == visits_max {
                return Phase::Blocks((topic.id, first));
            }
            let waste_bytes_min = self.waste_bytes_min;
            let is_sparse = |needed_bytes| {
                let waste = u64::from(block.entry_bytes).saturating_sub(needed_bytes);
                waste > needed_bytes && waste >= waste_bytes_min
            };
            // An overestimate if a message is unsettled in several subscriptions, or is also the newest of its key.
            let needed_bytes = block.byte_share(0, block.unsettled + u64::from(block.newest_count));
            if !is_sparse(needed_bytes)
                || block.timestamp > self.stored_until
                || topic.must_retain_all(first, block, now)
            {
                continue;
            }
            let mut entry = self.incomplete.remove(&block.index).unwrap_or_default();
            entry.blocks.push((topic.id, first));
            entry.needed_bytes += needed_bytes;
            entry.has_unsettled |= block.unsettled > 0;
            if entry.blocks.len() < shard.block_count(block.index) as usize {
                self.incomplete.insert(block.index, entry);
            } else if entry.has_unsettled && is_sparse(entry.needed_bytes) {
                self.runs.extend(entry.blocks.iter().map(|block| (*block, Vec::new())));
                self.sparse.push(entry.blocks);
            }
        }
        Phase::Runs(RunRef { subscription: SubscriptionId::new(0), location: RunLocation::Queued(0) })
    }

    fn visit_runs(&mut self, shard: &Shard, from: RunRef, visits_max: usize) -> Phase {
        let mut visits = 0;
        for (&id, subscription) in shard.subscriptions.range(from.subscription..) {
            let first = if id == from.subscription { from.location } else { RunLocation::Queued(0) };
            for (location, ReadyRun { topic, offset, count, .. }) in subscription.located_runs(first) {
                let run_ref = RunRef { subscription: id, location };
                if visits >= visits_max {
                    return Phase::Runs(run_ref);
                }
                visits += 1;
                let first_block = shard.topics.get(&topic).map_or(offset, |topic| topic.block_start(offset));
                for (_, runs) in self.runs.range_mut((topic, first_block)..(topic, offset + count)) {
                    runs.push(run_ref);
                    visits += 1;
                }
            }
        }
        Phase::Results
    }
}

impl Subscription {
    /// The runs that begin at `from` or later: first the queued runs, then the dead letters.
    fn located_runs(&self, from: RunLocation) -> impl Iterator<Item = (RunLocation, ReadyRun)> {
        let (position, number) = match from {
            RunLocation::Queued(position) => (Some(position), 0),
            RunLocation::Dead(number) => (None, number),
        };
        let queued = position.into_iter().flat_map(|position| self.runs_from(position));
        let queued = queued.map(|(position, run)| (RunLocation::Queued(position), run.messages()));
        let dead = self.dead_letters.starting_in(number, u64::MAX);
        queued.chain(dead.map(|(number, dead_run)| (RunLocation::Dead(number), dead_run.run)))
    }
}

impl Shard {
    /// The messages of a block in each of these runs. `None` unless the runs contain all of its unsettled messages.
    pub(crate) fn unsettled_in(&self, id: BlockId, runs: &[RunRef]) -> Option<Vec<MessageRange>> {
        let block = self.topics.get(&id.0)?.blocks.get(&id.1)?;
        let unsettled: Vec<MessageRange> =
            runs.iter().filter_map(|run| self.overlap(id, block, run)).collect();
        let are_distinct = runs.is_sorted_by(|a, b| a < b);
        (are_distinct && unsettled.iter().map(|range| range.count).sum::<u64>() == block.unsettled)
            .then_some(unsettled)
    }

    /// The backlog bytes that subscriptions with a byte limit will have when a block is replaced by copies.
    /// `copy_bytes` returns the size of the copies of a range of messages.
    ///
    /// A message's size is its share of its block, so a copy can count for a different size. `None` if a backlog would
    /// grow and end up above its limit, which would evict messages or refuse publishes.
    pub(crate) fn backlogs_after_copy(
        &self,
        id: BlockId,
        runs: &[RunRef],
        copy_bytes: impl Fn(MessageRange) -> u64,
    ) -> Option<BTreeMap<SubscriptionId, u64>> {
        let block = self.topics.get(&id.0)?.blocks.get(&id.1)?;
        let mut backlogs = BTreeMap::new();
        for run in runs.iter().filter(|run| matches!(run.location, RunLocation::Queued(_))) {
            let subscription = self.subscriptions.get(&run.subscription).filter(|s| s.tracks_bytes());
            let Some((subscription, messages)) = subscription.zip(self.overlap(id, block, run)) else {
                continue;
            };
            let bytes = backlogs.entry(subscription.id).or_insert(subscription.backlog_bytes);
            *bytes = bytes
                .saturating_sub(block.byte_share(messages.start - id.1, messages.count))
                .saturating_add(copy_bytes(messages));
        }
        let fits = |(id, bytes): (&SubscriptionId, &u64)| {
            let allowed = |s: &Subscription| s.config.backlog.bytes_max.max(Some(s.backlog_bytes));
            Some(*bytes) <= self.subscriptions.get(id).and_then(allowed)
        };
        backlogs.iter().all(fits).then_some(backlogs)
    }

    /// The messages of a block that lie in a run. `None` if the run no longer exists or lies outside the block.
    fn overlap(&self, (topic, first): BlockId, block: &Block, run_ref: &RunRef) -> Option<MessageRange> {
        let (location, run) =
            self.subscriptions.get(&run_ref.subscription)?.located_runs(run_ref.location).next()?;
        let end = (run.offset + run.count).min(first + u64::from(block.count));
        let overlap = MessageRange::between(run.offset.max(first), end);
        overlap.filter(|_| location == run_ref.location && run.topic == topic)
    }
}
