//! Set operations on ranges of messages, such as the messages of a publish that go to one queue.
//!
//! The messages of a publish are numbered from 0. Compaction and backfills use offsets in a topic as the numbers.

use crate::op::applied::Discarded;
use crate::op::publishes::{RunView, Runs};
use std::ops::Range;

/// Consecutive messages. Ranges are ordered by their start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageRange {
    /// The number of the first message.
    pub(crate) start: u64,
    pub(crate) count: u64,
}

impl MessageRange {
    /// All messages of a publish that has `count` messages.
    pub(crate) fn all(count: u64) -> Self {
        Self { start: 0, count }
    }

    /// The messages in `start..end`. `None` if there are none.
    pub(crate) fn between(start: u64, end: u64) -> Option<Self> {
        (start < end).then(|| Self { start, count: end - start })
    }

    /// The number that follows the last message.
    pub(crate) fn end(self) -> u64 {
        self.start + self.count
    }

    /// The same messages, numbered from the start of `outer`, which must contain them.
    pub(crate) fn relative_to(self, outer: Self) -> Self {
        Self { start: self.start - outer.start, ..self }
    }

    /// Extends the range by one that starts no earlier. Returns `false` if there is a gap between them.
    fn try_join(&mut self, next: Self) -> bool {
        let touches = next.start <= self.end();
        if touches {
            self.count = self.count.max(next.end() - self.start);
        }
        touches
    }
}

/// Like [`union`], but separately for each target (a queue or a topic). The result is sorted by target.
pub(crate) fn union_by_target<T: Copy + Ord>(mut ranges: Vec<(T, MessageRange)>) -> Vec<(T, MessageRange)> {
    ranges.sort_unstable();
    ranges.dedup_by(|(target, next), (previous_target, range)| {
        target == previous_target && range.try_join(*next)
    });
    ranges
}

/// Sorts ranges and joins the ranges that are adjacent or overlap.
pub(crate) fn union(mut ranges: Vec<MessageRange>) -> Vec<MessageRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, range| range.try_join(*next));
    ranges
}

/// The messages that are in both sets. Both must be normalized by [`union`].
pub(crate) fn intersection(mut left: &[MessageRange], mut right: &[MessageRange]) -> Vec<MessageRange> {
    let mut common = Vec::new();

    while let ([a, ..], [b, ..]) = (left, right) {
        common.extend(MessageRange::between(a.start.max(b.start), a.end().min(b.end())));
        if a.end() <= b.end() {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    common
}

/// The messages of the first set that are not in the second. Both must be normalized by [`union`].
pub(crate) fn difference(left: &[MessageRange], right: &[MessageRange]) -> Vec<MessageRange> {
    // Intersect with the gaps of the second set, up to the end of the first.
    let end = left.last().map_or(0, |range| range.end());
    let gap_starts = std::iter::once(0).chain(right.iter().map(|range| range.end()));
    let gap_ends = right.iter().map(|range| range.start).chain([end]);

    let gaps = gap_starts.zip(gap_ends).filter_map(|(start, end)| MessageRange::between(start, end));
    intersection(left, &gaps.collect::<Vec<_>>())
}

/// Whether the ranges are non-empty, ascending, non-overlapping, and within `bounds`.
pub(crate) fn are_ordered_within(ranges: impl Iterator<Item = MessageRange>, bounds: Range<u64>) -> bool {
    let mut previous_end = bounds.start;

    for MessageRange { start, count } in ranges {
        match start.checked_add(count) {
            Some(end) if start >= previous_end && count > 0 && end <= bounds.end => previous_end = end,
            _ => return false,
        }
    }
    true
}

/// The elements that start within the given range. `elements` must be sorted by start.
pub(crate) fn starting_within<T>(elements: &[T], start_of: impl Fn(&T) -> u64, range: MessageRange) -> &[T] {
    let count_before = |end: u64| elements.partition_point(|element| start_of(element) < end);
    &elements[count_before(range.start)..count_before(range.end())]
}

/// The number of the first message of each run.
pub(super) fn run_starts(runs: Runs<'_>) -> Vec<u64> {
    let starts = runs.counts().scan(0, |next_start, count| {
        let start = *next_start;
        *next_start += u64::from(count);
        Some(start)
    });
    starts.collect()
}

/// The ranges of messages that have a key.
pub(crate) fn keyed_ranges(runs: Runs<'_>) -> Vec<MessageRange> {
    let mut keyed = Vec::new();
    let mut start = 0;

    for run in runs {
        let messages = MessageRange { start, count: run.count.into() };
        if run.options.key.is_some() {
            keyed.push(messages);
        }
        start = messages.end();
    }
    keyed
}

/// Converts ranges of messages to the form in which an answer reports them as discarded.
pub(crate) fn discarded_ranges(ranges: &[MessageRange]) -> Vec<Discarded> {
    // The message count of a publish fits in a `u32`.
    let to_u32 = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    ranges.iter().map(|range| Discarded { first: to_u32(range.start), count: to_u32(range.count) }).collect()
}

/// The runs of a publish (consecutive messages with the same routing key and options), indexed by message number.
pub(crate) struct NumberedRuns<'a> {
    runs: Vec<RunView<'a>>,
    /// Number of the first message of each run.
    starts: Vec<u64>,
}

impl<'a> NumberedRuns<'a> {
    pub(crate) fn new(runs: Runs<'a>) -> Self {
        Self { starts: run_starts(runs), runs: runs.collect() }
    }

    /// The runs that overlap a range, clipped to it. Each has the number of its first message within the range.
    pub(crate) fn in_range(&self, range: MessageRange) -> impl Iterator<Item = (u64, RunView<'a>)> {
        let first = self.starts.partition_point(|start| *start <= range.start).saturating_sub(1);
        let runs = self.starts[first..].iter().zip(&self.runs[first..]);

        runs.take_while(move |(start, _)| **start < range.end()).filter_map(move |(start, run)| {
            let end = start + u64::from(run.count);
            let part = MessageRange::between(range.start.max(*start), range.end().min(end))?;
            Some((part.start, RunView { count: u32::try_from(part.count).ok()?, ..*run }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::MessageOptions;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn range(start: u64, count: u64) -> MessageRange {
        MessageRange { start, count }
    }

    fn any_ranges() -> impl Strategy<Value = Vec<MessageRange>> {
        prop::collection::vec((0u64..30, 1u64..6).prop_map(|(start, count)| range(start, count)), 0..8)
    }

    #[test]
    fn runs_are_clipped_to_the_range() {
        let run = |routing_key, count| RunView { routing_key, count, options: MessageOptions::default() };
        let runs = [run("a", 2), run("b", 1), run("c", 3)];
        let runs = NumberedRuns::new(Runs::Listed(&runs));
        let part =
            |part| runs.in_range(part).map(|(at, run)| (at, run.routing_key, run.count)).collect::<Vec<_>>();
        assert_eq!(part(range(0, 6)), [(0, "a", 2), (2, "b", 1), (3, "c", 3)]);
        assert_eq!(part(range(1, 3)), [(1, "a", 1), (2, "b", 1), (3, "c", 1)]);
        assert_eq!(part(range(4, 1)), [(4, "c", 1)]);
        assert_eq!(part(range(2, 1)), [(2, "b", 1)]);
        assert_eq!(part(range(6, 1)), []);
    }

    #[test]
    fn ranges_are_joined_per_owner() {
        let all = vec![
            ('b', range(0, 1)),
            ('a', range(4, 2)),
            ('b', range(1, 2)),
            ('a', range(0, 3)),
            ('a', range(2, 2)),
            ('b', range(4, 1)),
        ];
        assert_eq!(union_by_target(all), [('a', range(0, 6)), ('b', range(0, 3)), ('b', range(4, 1))]);
    }

    #[test]
    fn finds_elements_that_start_within_a_range() {
        let all = [0, 2, 2, 5, 9];
        let inside = |piece| starting_within(&all, |start| *start, piece).to_vec();
        assert_eq!(inside(range(0, 3)), [0, 2, 2]);
        assert_eq!(inside(range(3, 6)), [5]);
        assert!(inside(range(10, 5)).is_empty());
    }

    #[test]
    fn ranges_must_be_ordered_and_within_the_bounds() {
        let of = |ranges: &[MessageRange]| are_ordered_within(ranges.iter().copied(), 10..20);
        assert!(of(&[]) && of(&[range(10, 10)]) && of(&[range(10, 1), range(11, 3), range(19, 1)]));
        assert!(!of(&[range(9, 1)]) && !of(&[range(10, 11)]) && !of(&[range(10, 0)]));
        assert!(
            !of(&[range(12, 3), range(14, 1)])
                && !of(&[range(12, 1), range(11, 1)])
                && !of(&[range(u64::MAX, 2)])
        );
    }

    fn numbers(ranges: &[MessageRange]) -> BTreeSet<u64> {
        ranges.iter().flat_map(|range| range.start..range.end()).collect()
    }

    proptest! {
        #[test]
        fn range_operations_match_set_operations(
            one in any_ranges(), other in any_ranges(),
        ) {
            let (a, b) = (numbers(&one), numbers(&other));
            let (one, other) = (union(one), union(other));
            prop_assert_eq!(&numbers(&one), &a);
            prop_assert!(one.windows(2).all(|pair| pair[0].end() < pair[1].start));
            prop_assert_eq!(numbers(&intersection(&one, &other)), &a & &b);
            prop_assert_eq!(numbers(&difference(&one, &other)), &a - &b);
        }
    }
}
