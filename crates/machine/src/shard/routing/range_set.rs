//! Set operations on ranges of messages, such as the messages of a publish that go to one subscription.
//!
//! The messages of a publish are numbered from 0. Compaction and backfills use offsets in a topic as the numbers.

use crate::op::publishes::{RunView, Runs};

/// Consecutive messages: the number of the first, and their count.
pub(crate) type MessageRange = (u64, u64);

/// Like [`union`], but separately for each target (a subscription or a topic). The result is sorted by target.
pub(crate) fn union_by_target<T: Copy + Ord>(mut ranges: Vec<(T, MessageRange)>) -> Vec<(T, MessageRange)> {
    ranges.sort_unstable();
    ranges.dedup_by(|(target, next), (previous_target, range)| {
        target == previous_target && try_join(range, *next)
    });
    ranges
}

/// Sorts ranges and joins the ranges that are adjacent or overlap.
pub(crate) fn union(mut ranges: Vec<MessageRange>) -> Vec<MessageRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, range| try_join(range, *next));
    ranges
}

/// Extends `range` by a range that starts no earlier. Returns `false` if there is a gap between them.
fn try_join((begin, length): &mut MessageRange, (start, count): MessageRange) -> bool {
    let touches = start <= *begin + *length;
    if touches {
        *length = (*length).max(start + count - *begin);
    }
    touches
}

/// The messages that are in both sets. Both must be normalized by [`union`].
pub(crate) fn intersection(left: &[MessageRange], right: &[MessageRange]) -> Vec<MessageRange> {
    let (mut left, mut right) = (left.iter().copied().peekable(), right.iter().copied().peekable());
    let mut common = Vec::new();
    while let (Some((a, n)), Some((b, m))) = (left.peek().copied(), right.peek().copied()) {
        let (begin, end) = (a.max(b), (a + n).min(b + m));
        if begin < end {
            common.push((begin, end - begin));
        }
        if a + n <= b + m {
            left.next();
        } else {
            right.next();
        }
    }
    common
}

/// The messages of the first set that are not in the second. Both must be normalized by [`union`].
pub(crate) fn difference(left: &[MessageRange], right: &[MessageRange]) -> Vec<MessageRange> {
    // Intersect with the gaps of the second set, up to the end of the first.
    let end = left.last().map_or(0, |(start, count)| start + count);
    let begins = std::iter::once(0).chain(right.iter().map(|(start, count)| start + count));
    let ends = right.iter().map(|(start, _)| *start).chain([end]);
    let gaps = begins.zip(ends).filter(|(begin, end)| begin < end).map(|(begin, end)| (begin, end - begin));
    intersection(left, &gaps.collect::<Vec<_>>())
}

/// Whether the ranges are non-empty, ascending, non-overlapping, and within `from..to`.
pub(crate) fn are_ordered_within(ranges: impl Iterator<Item = MessageRange>, (from, to): (u64, u64)) -> bool {
    let mut previous_end = from;
    for (start, count) in ranges {
        match start.checked_add(count) {
            Some(end) if start >= previous_end && count > 0 && end <= to => previous_end = end,
            _ => return false,
        }
    }
    true
}

/// The elements that start within the given range. `elements` must be sorted by start.
pub(crate) fn starting_within<T>(
    elements: &[T],
    start_of: impl Fn(&T) -> u64,
    (start, count): MessageRange,
) -> &[T] {
    let count_before = |end: u64| elements.partition_point(|element| start_of(element) < end);
    &elements[count_before(start)..count_before(start + count)]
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

/// The runs of a publish (consecutive messages with the same subject and options), indexed by message number.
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
    pub(crate) fn in_range(&self, (start, count): MessageRange) -> impl Iterator<Item = (u64, RunView<'a>)> {
        let end = start + count;
        let first = self.starts.partition_point(|run_start| *run_start <= start).saturating_sub(1);
        let runs = self.starts[first..].iter().zip(&self.runs[first..]);
        runs.take_while(move |(run_start, _)| **run_start < end).filter_map(move |(at, run)| {
            let (begin, end) = (start.max(*at), end.min(at + u64::from(run.count)));
            let count = u32::try_from(end.checked_sub(begin)?).ok().filter(|count| *count > 0)?;
            Some((begin, RunView { count, ..*run }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::MessageOptions;

    use proptest::prelude::*;

    use std::collections::BTreeSet;

    #[test]
    fn runs_are_clipped_to_the_range() {
        let run = |subject, count| RunView { subject, count, options: MessageOptions::default() };
        let runs = [run("a", 2), run("b", 1), run("c", 3)];
        let runs = NumberedRuns::new(Runs::Listed(&runs));
        let part =
            |range| runs.in_range(range).map(|(at, run)| (at, run.subject, run.count)).collect::<Vec<_>>();
        assert_eq!(part((0, 6)), [(0, "a", 2), (2, "b", 1), (3, "c", 3)]);
        assert_eq!(part((1, 3)), [(1, "a", 1), (2, "b", 1), (3, "c", 1)]);
        assert_eq!(part((4, 1)), [(4, "c", 1)]);
        assert_eq!(part((2, 1)), [(2, "b", 1)]);
        assert_eq!(part((6, 1)), []);
    }

    #[test]
    fn ranges_are_joined_per_owner() {
        let all =
            vec![('b', (0, 1)), ('a', (4, 2)), ('b', (1, 2)), ('a', (0, 3)), ('a', (2, 2)), ('b', (4, 1))];
        assert_eq!(union_by_target(all), [('a', (0, 6)), ('b', (0, 3)), ('b', (4, 1))]);
    }

    #[test]
    fn finds_elements_that_start_within_a_range() {
        let all = [0, 2, 2, 5, 9];
        let inside = |piece| starting_within(&all, |start| *start, piece).to_vec();
        assert_eq!(inside((0, 3)), [0, 2, 2]);
        assert_eq!(inside((3, 6)), [5]);
        assert_eq!(inside((10, 5)), []);
    }

    #[test]
    fn ranges_must_be_ordered_and_within_the_bounds() {
        let of = |ranges: &[MessageRange]| are_ordered_within(ranges.iter().copied(), (10, 20));
        assert!(of(&[]) && of(&[(10, 10)]) && of(&[(10, 1), (11, 3), (19, 1)]));
        assert!(!of(&[(9, 1)]) && !of(&[(10, 11)]) && !of(&[(10, 0)]));
        assert!(!of(&[(12, 3), (14, 1)]) && !of(&[(12, 1), (11, 1)]) && !of(&[(u64::MAX, 2)]));
    }

    fn numbers(ranges: &[MessageRange]) -> BTreeSet<u64> {
        ranges.iter().flat_map(|(start, count)| *start..start + count).collect()
    }

    proptest! {
        #[test]
        fn range_operations_match_set_operations(
            one in prop::collection::vec((0u64..30, 1u64..6), 0..8), other in prop::collection::vec((0u64..30, 1u64..6), 0..8),
        ) {
            let (a, b) = (numbers(&one), numbers(&other));
            let (one, other) = (union(one), union(other));
            prop_assert_eq!(&numbers(&one), &a);
            prop_assert!(one.windows(2).all(|pair| pair[0].0 + pair[0].1 < pair[1].0));
            prop_assert_eq!(numbers(&intersection(&one, &other)), &a & &b);
            prop_assert_eq!(numbers(&difference(&one, &other)), &a - &b);
        }
    }
}
