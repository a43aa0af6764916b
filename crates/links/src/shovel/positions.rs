//! A set of positions in a queue.

use std::collections::BTreeMap;
use std::ops::Range;

/// A set of positions, stored as ranges. It cannot contain `u64::MAX`, which no queue reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Positions {
    /// The end of each range, by its start. Ranges neither overlap nor touch.
    ends: BTreeMap<u64, u64>,
}

impl Positions {
    /// Returns `None` unless the ranges are in order, and neither overlap nor touch.
    pub(super) fn from_ranges(ranges: impl Iterator<Item = Range<u64>>) -> Option<Self> {
        let mut ends = BTreeMap::new();

        for Range { start, end } in ranges {
            if start >= end || ends.last_key_value().is_some_and(|(_, last)| *last >= start) {
                return None;
            }
            ends.insert(start, end);
        }
        Some(Self { ends })
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.ends.iter().map(|(start, end)| *start..*end)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn contains(&self, position: u64) -> bool {
        self.range_around(position).is_some()
    }

    /// Returns whether the position is new.
    pub(super) fn insert(&mut self, position: u64) -> bool {
        let Some(next) = position.checked_add(1) else { return true };
        if self.contains(position) {
            return false;
        }

        let end = self.ends.remove(&next).unwrap_or(next);
        let previous = position.checked_sub(1).and_then(|previous| self.range_around(previous));
        self.ends.insert(previous.map_or(position, |range| range.start), end);
        true
    }

    pub(super) fn remove(&mut self, position: u64) {
        let Some(Range { start, end }) = self.range_around(position) else { return };
        self.ends.remove(&start);

        for rest in [start..position, position + 1..end].into_iter().filter(|rest| !rest.is_empty()) {
            self.ends.insert(rest.start, rest.end);
        }
    }

    pub(super) fn remove_below(&mut self, position: u64) {
        let cut = self.range_around(position);

        self.ends = self.ends.split_off(&position);
        self.ends.extend(cut.map(|range| (position, range.end)));
    }

    /// Removes the lowest ranges.
    pub(super) fn limit_ranges(&mut self, count_max: usize) {
        while self.ends.len() > count_max {
            self.ends.pop_first();
        }
    }

    fn range_around(&self, position: u64) -> Option<Range<u64>> {
        let (start, end) = self.ends.range(..=position).next_back()?;
        (position < *end).then_some(*start..*end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn ranges_behave_like_a_set(steps in prop::collection::vec((0..8u8, 0..20u64), 0..60)) {
            let mut positions = Positions::default();
            let mut model = BTreeSet::new();

            for (action, position) in steps {
                match action {
                    0 => {
                        positions.remove_below(position);
                        model.retain(|other| *other >= position);
                    }
                    1 | 2 => {
                        positions.remove(position);
                        model.remove(&position);
                    }
                    _ => prop_assert_eq!(positions.insert(position), model.insert(position)),
                }

                prop_assert!(positions.ranges().flatten().eq(model.iter().copied()));
                prop_assert_eq!(Positions::from_ranges(positions.ranges()), Some(positions.clone()));
            }
        }
    }
}
