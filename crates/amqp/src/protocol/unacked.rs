//! The messages that a channel has delivered and the client has not settled, by their delivery tags.

use crate::request::Deliveries;
use quorate_machine::{Settlement, Verdict};
use quorate_types::ConsumerId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time of a delivery is rounded up to a multiple of this, so that consecutive deliveries share one, and checks are rare.
const RESOLUTION_MS: u64 = 100;

/// Messages with consecutive delivery tags and consecutive positions, which are leased to one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TagRun {
    /// The delivery tag of the first message.
    pub first_tag: u64,
    /// At least 1.
    pub count: u64,
    /// The consumer that holds the messages.
    pub consumer: ConsumerId,
    /// The position of the first message in its queue.
    pub first_position: u64,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    /// The priority of the messages in their queue.
    pub priority: u8,
    /// When the messages were delivered, counted from the start of the connection.
    pub sent_at: Duration,
}

impl TagRun {
    /// The run of messages that are delivered at `now`.
    pub fn new(first_tag: u64, consumer: ConsumerId, deliveries: &Deliveries, now: Duration) -> Self {
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);

        Self {
            first_tag,
            count: deliveries.messages.len() as u64,
            consumer,
            first_position: deliveries.first_position,
            attempt: deliveries.attempt,
            priority: 0,
            sent_at: Duration::from_millis(millis.div_ceil(RESOLUTION_MS).saturating_mul(RESOLUTION_MS)),
        }
    }

    /// The settlement of all messages of the run.
    pub fn settlement(&self, verdict: Verdict) -> Settlement {
        let last = self.first_position + self.count - 1;
        Settlement { first: self.first_position, last, attempt: self.attempt, verdict, failure: None }
    }

    /// The tag after the last one.
    fn end_tag(&self) -> u64 {
        self.first_tag + self.count
    }

    /// The part of the run from `tag` on. The tag must be in the run.
    #[must_use]
    pub fn starting_at(self, tag: u64) -> Self {
        let skipped = tag - self.first_tag;
        Self {
            first_tag: tag,
            count: self.count - skipped,
            first_position: self.first_position + skipped,
            ..self
        }
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        self.end_tag() == next.first_tag
            && self.consumer == next.consumer
            && self.first_position + self.count == next.first_position
            && self.attempt == next.attempt
            && self.priority == next.priority
            && self.sent_at == next.sent_at
    }
}

/// The unsettled delivery tags of a channel.
#[derive(Debug, Default)]
pub struct Unacked {
    /// By their first tag.
    runs: BTreeMap<u64, TagRun>,
    last_tag: u64,
}

impl Unacked {
    /// Reserves `count` consecutive tags, and returns the first. Tags start at 1.
    pub fn next_tags(&mut self, count: u64) -> u64 {
        self.last_tag += count;
        self.last_tag - count + 1
    }

    /// Remembers delivered messages.
    pub fn insert(&mut self, run: TagRun) {
        match self.runs.range_mut(..run.first_tag).next_back() {
            Some((_, previous)) if previous.is_continued_by(&run) => previous.count += run.count,
            _ => drop(self.runs.insert(run.first_tag, run)),
        }
    }

    /// Iterates over the unsettled messages, in the order of their tags.
    pub fn runs(&self) -> impl Iterator<Item = &TagRun> {
        self.runs.values()
    }

    /// Forgets the messages of a consumer that is detached.
    pub fn forget_consumer(&mut self, consumer: ConsumerId) {
        self.runs.retain(|_, run| run.consumer != consumer);
    }

    pub(crate) fn contains(&self, tag: u64) -> bool {
        self.runs.range(..=tag).next_back().is_some_and(|(_, run)| tag < run.end_tag())
    }

    /// Removes the first unsettled messages whose tags are within `first..=last`. Returns `None` if all are settled.
    pub fn remove_next(&mut self, first: u64, last: u64) -> Option<TagRun> {
        self.split_at(first);

        let (&first_tag, _) = self.runs.range(first..=last).next()?;
        let mut run = self.runs.remove(&first_tag)?;

        if run.end_tag() - 1 > last {
            let rest = run.starting_at(last + 1);
            self.runs.insert(rest.first_tag, rest);
            run.count -= rest.count;
        }
        Some(run)
    }

    /// Makes `tag` the first of its run, if it is unsettled.
    fn split_at(&mut self, tag: u64) {
        let Some((_, run)) = self.runs.range_mut(..tag).next_back() else { return };

        if tag < run.end_tag() {
            let rest = run.starting_at(tag);
            run.count -= rest.count;
            self.runs.insert(tag, rest);
        }
    }
}
