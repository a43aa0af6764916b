//! Operations on ordered sets that several indexes of a virtual host share.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

/// Adds a value to a set or removes it. Returns whether the set changed.
pub(super) fn set_member<T: Ord>(set: &mut BTreeSet<T>, value: T, is_member: bool) -> bool {
    if is_member { set.insert(value) } else { set.remove(&value) }
}

/// All values of a set, starting with the first after `after` and wrapping around.
pub(super) fn wrapping_after<T: Copy + Ord>(set: &BTreeSet<T>, after: Option<T>) -> impl Iterator<Item = T> {
    let later = set.range((after.map_or(Unbounded, Excluded), Unbounded));
    later.chain(after.into_iter().flat_map(|after| set.range(..=after))).copied()
}
