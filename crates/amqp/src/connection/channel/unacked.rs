//! The messages that a channel has delivered and the client has not settled, by their delivery tags.

use quorate_machine::{Settlement, Verdict};
use quorate_types::ConsumerId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Messages with consecutive delivery tags and consecutive positions, which are leased to one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TagRun {
    pub(super) first_tag: u64,
    /// At least 1.
    pub(super) count: u64,
    pub(super) consumer: ConsumerId,
    pub(super) first_position: u64,
    pub(super) attempt: u32,
    /// The priority of the messages in their queue.
    pub(super) priority: u8,
    /// When the messages were delivered, counted from the start of the connection.
    pub(super) sent_at: Duration,
}

impl TagRun {
    pub(super) fn settlement(&self, verdict: Verdict) -> Settlement {
        let last = self.first_position + self.count - 1;
        Settlement { first: self.first_position, last, attempt: self.attempt, verdict, failure: None }
    }

    /// The tag after the last one.
    fn end_tag(&self) -> u64 {
        self.first_tag + self.count
    }

    /// The part of the run from `tag` on. The tag must be in the run.
    pub(super) fn starting_at(self, tag: u64) -> Self {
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
pub(super) struct Unacked {
    /// By their first tag.
    runs: BTreeMap<u64, TagRun>,
    last_tag: u64,
}

impl Unacked {
    /// Reserves `count` consecutive tags, and returns the first. Tags start at 1.
    pub(super) fn next_tags(&mut self, count: u64) -> u64 {
        self.last_tag += count;
        self.last_tag - count + 1
    }

    pub(super) fn insert(&mut self, run: TagRun) {
        match self.runs.range_mut(..run.first_tag).next_back() {
            Some((_, previous)) if previous.is_continued_by(&run) => previous.count += run.count,
            _ => drop(self.runs.insert(run.first_tag, run)),
        }
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &TagRun> {
        self.runs.values()
    }

    pub(super) fn contains(&self, tag: u64) -> bool {
        self.runs.range(..=tag).next_back().is_some_and(|(_, run)| tag < run.end_tag())
    }

    /// Removes the first unsettled messages whose tags are within `first..=last`. Returns `None` if all are settled.
    pub(super) fn remove_next(&mut self, first: u64, last: u64) -> Option<TagRun> {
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
