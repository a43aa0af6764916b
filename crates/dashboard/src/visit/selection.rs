//! A set of dead letters of one queue. A page encodes it in a URL or a form, and the actions retry and discard
//! decode it.

use super::{Failure, Visit};
use crate::view::{Command, Url};
use quorate_client::v1::{self, DeadLetterRange};
use quorate_types::Permission::Configure;

/// Dead letters by their numbers. Every range has an upper end, so a selection never includes a message that failed
/// after the page was shown.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selection {
    queue: String,
    /// The messages wait in a queue that is bound to a dead-letter topic. The numbers are then positions.
    pub(crate) is_queued: bool,
    /// In ascending order. [`Selection::of`] refuses an empty list, because the node treats it as "all".
    pub(crate) ranges: Vec<DeadLetterRange>,
}

impl Selection {
    /// An empty selection.
    pub(crate) fn new(queue: &str, is_queued: bool) -> Self {
        Self { queue: queue.to_owned(), is_queued, ranges: Vec::new() }
    }

    /// Reads the parameters that [`Selection::url`] writes, and the checkboxes of a list.
    pub(crate) fn of(visit: &Visit) -> Result<Self, Failure> {
        Self::new(visit.name(), visit.params.get("queued") == "true").with_ranges(visit.params.all("range"))
    }

    /// Adds ranges in the form `FIRST-LAST`.
    fn with_ranges<'a>(mut self, texts: impl Iterator<Item = &'a str>) -> Result<Self, Failure> {
        let parse = |text: &str| {
            let (first, last) = text.split_once('-')?;
            let range = DeadLetterRange { first: first.parse().ok()?, last: last.parse().ok()? };
            (range.first <= range.last).then_some(range)
        };
        let mut ranges: Vec<DeadLetterRange> = texts
            .map(parse)
            .collect::<Option<_>>()
            .ok_or_else(|| Failure::invalid("the selection is malformed"))?;

        ranges.sort_unstable_by_key(|range| range.first);
        for range in ranges {
            self.push(range.first, range.last);
        }

        if self.ranges.is_empty() {
            Err(Failure::invalid("no message is selected: go back and select at least one"))
        } else {
            Ok(self)
        }
    }

    /// Adds an inclusive range, which must not start before the earlier ranges.
    pub(crate) fn push(&mut self, first: u64, last: u64) {
        match self.ranges.last_mut() {
            Some(previous) if first <= previous.last.saturating_add(1) => {
                previous.last = previous.last.max(last)
            }
            _ => self.ranges.push(DeadLetterRange { first, last }),
        }
    }

    pub(crate) fn queue(&self) -> &str {
        &self.queue
    }

    /// The number of dead letters that a queue keeps, or that are queued in it.
    pub(crate) fn available(queue: &v1::Queue, is_queued: bool) -> u64 {
        let health = queue.stats().health.unwrap_or_default();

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
        let ranges = self.ranges.iter().map(|range| format!("{}-{}", range.first, range.last));
        visit
            .link_to(path, &self.queue)
            .with_all("queued", self.is_queued.then_some(true))
            .with_all("range", ranges)
    }

    pub(crate) fn retry_command(&self, visit: &Visit) -> Command {
        self.with_numbers(visit.command("redrive", &self.queue).flag("to-origin", self.is_queued))
    }

    pub(crate) fn discard_command(&self, visit: &Visit) -> Command {
        let command = visit.command("discard", &self.queue).flag("queued", self.is_queued);
        self.with_numbers(command.flag("yes", true))
    }

    fn with_numbers(&self, command: Command) -> Command {
        let numbers =
            self.ranges.iter().map(
                |DeadLetterRange { first, last }| {
                    if first == last { first.to_string() } else { format!("{first}-{last}") }
                },
            );
        command.options("number", numbers)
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
        let selection = parse(&["9-9", "3-4", "5-5", "4-4"]).unwrap();
        let range = |first, last| DeadLetterRange { first, last };
        assert_eq!(selection.ranges, [range(3, 5), range(9, 9)]);
    }

    #[test]
    fn empty_or_malformed_selection_is_refused_instead_of_meaning_all() {
        for texts in [&[][..], &[""], &["5-4"], &["1-1", "x"]] {
            assert!(parse(texts).is_err(), "{texts:?}");
        }
    }
}
