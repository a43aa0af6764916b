//! A set of dead letters of one queue. A page encodes it in a URL or a form, and the actions retry and discard
//! decode it.

use super::{Failure, Visit};
use crate::view::{Command, Url};
use quorate_client::v1::{self, DeadLetterRange};
use quorate_types::Permission::Configure;
use std::collections::BTreeMap;

/// Dead letters by their numbers. Every range has an upper end, so a selection never includes a message that failed
/// after the page was shown.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selection {
    queue: String,
    /// The messages wait in a queue that is bound to a dead-letter topic. The numbers are then positions.
    pub(crate) is_queued: bool,
    /// The ranges of each shard, in ascending order. No list is empty, because the node treats an empty list as "all".
    pub(crate) shards: BTreeMap<u32, Vec<DeadLetterRange>>,
}

impl Selection {
    /// An empty selection.
    pub(crate) fn new(queue: &str, is_queued: bool) -> Self {
        Self { queue: queue.to_owned(), is_queued, shards: BTreeMap::new() }
    }

    /// Reads the parameters that [`Selection::url`] writes, and the checkboxes of a list.
    pub(crate) fn of(visit: &Visit) -> Result<Self, Failure> {
        Self::new(visit.name(), visit.params.get("queued") == "true").with_ranges(visit.params.all("range"))
    }

    /// Adds ranges in the form `SHARD:FIRST-LAST`.
    fn with_ranges<'a>(mut self, texts: impl Iterator<Item = &'a str>) -> Result<Self, Failure> {
        let parse = |text: &str| {
            let (shard, range) = text.split_once(':')?;
            let (first, last) = range.split_once('-')?;
            Some((shard.parse().ok()?, first.parse().ok()?, last.parse().ok()?))
                .filter(|(_, first, last)| first <= last)
        };
        let mut ranges: Vec<(u32, u64, u64)> = texts
            .map(parse)
            .collect::<Option<_>>()
            .ok_or_else(|| Failure::invalid("the selection is malformed"))?;
        ranges.sort_unstable();
        ranges.into_iter().for_each(|(shard, first, last)| self.push(shard, first, last));
        if self.shards.is_empty() {
            Err(Failure::invalid("no message is selected: go back and select at least one"))
        } else {
            Ok(self)
        }
    }

    /// Adds an inclusive range, which must not start before the shard's earlier ranges.
    pub(crate) fn push(&mut self, shard: u32, first: u64, last: u64) {
        let ranges = self.shards.entry(shard).or_default();
        match ranges.last_mut() {
            Some(previous) if first <= previous.last.saturating_add(1) => {
                previous.last = previous.last.max(last)
            }
            _ => ranges.push(DeadLetterRange { first, last }),
        }
    }

    /// The number of ranges in all shards. Each makes the URL and the commands longer.
    pub(crate) fn range_count(&self) -> usize {
        self.shards.values().map(Vec::len).sum()
    }

    pub(crate) fn queue(&self) -> &str {
        &self.queue
    }

    /// The number of dead letters that a queue keeps, or that are queued in it.
    pub(crate) fn available(queue: &v1::Queue, is_queued: bool) -> u64 {
        let health = queue.health.unwrap_or_default();

        if is_queued { health.queued_dead_letters } else { health.kept_dead_letters }
    }

    /// The states in which the node lists these dead letters.
    pub(crate) fn states(&self) -> Vec<v1::PeekState> {
        if self.is_queued {
            vec![v1::PeekState::Ready, v1::PeekState::Delayed]
        } else {
            vec![v1::PeekState::Dead]
        }
    }

    /// Queued dead letters can return to any queue, so retrying them needs the permission for all names.
    pub(crate) fn may_retry(&self, visit: &Visit) -> bool {
        if self.is_queued {
            visit.viewer.may_all(Configure, &visit.vhost)
        } else {
            visit.may(Configure, &self.queue)
        }
    }

    /// The URL of an action on these dead letters.
    pub(crate) fn url(&self, visit: &Visit, path: &str) -> Url {
        let ranges = self.shards.iter().flat_map(|(shard, ranges)| {
            ranges.iter().map(move |range| format!("{shard}:{}-{}", range.first, range.last))
        });
        visit
            .link_to(path, &self.queue)
            .with_all("queued", self.is_queued.then_some(true))
            .with_all("range", ranges)
    }

    pub(crate) fn retry_commands(&self, visit: &Visit) -> Vec<Command> {
        self.commands(visit, &visit.command("redrive", &self.queue).flag("to-origin", self.is_queued))
    }

    pub(crate) fn discard_commands(&self, visit: &Visit) -> Vec<Command> {
        let command = visit.command("discard", &self.queue).flag("queued", self.is_queued);
        self.commands(visit, &command.flag("yes", true))
    }

    /// One command for each shard.
    fn commands(&self, visit: &Visit, start: &Command) -> Vec<Command> {
        let format = |DeadLetterRange { first, last }: &DeadLetterRange| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        let command = |(shard, ranges): (&u32, &Vec<DeadLetterRange>)| {
            start
                .clone()
                .options("shard", visit.named_shard(*shard))
                .options("number", ranges.iter().map(format))
        };
        self.shards.iter().map(command).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[&str]) -> Result<Selection, Failure> {
        Selection::new("mailer", false).with_ranges(texts.iter().copied())
    }

    #[test]
    fn ranges_are_sorted_and_merged() {
        let selection = parse(&["0:9-9", "1:2-2", "0:3-4", "0:5-5", "0:4-4"]).unwrap();
        let range = |first, last| DeadLetterRange { first, last };
        assert_eq!(selection.shards, [(0, vec![range(3, 5), range(9, 9)]), (1, vec![range(2, 2)])].into());
    }

    #[test]
    fn empty_or_malformed_selection_is_refused_instead_of_meaning_all() {
        for texts in [&[][..], &[""], &["0:5-4"], &["0:1-1", "x"]] {
            assert!(parse(texts).is_err(), "{texts:?}");
        }
    }
}
