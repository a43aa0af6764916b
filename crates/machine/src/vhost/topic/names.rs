//! Lookup of topics by name.
//!
//! Every publish starts with this lookup, and a publisher may use a different topic for each message. A small hash
//! table in front of the ordered map makes the lookup cheap.

use quorate_types::{TopicId, TopicName};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

use quorate_topology::stream_name;

/// Minimum number of hash slots per name. At this load, only about one name in fifty finds both of its slots occupied.
const SLOTS_PER_NAME: usize = 4;

/// Maps topic names to IDs. Most lookups check one or two hash slots instead of comparing many names in the tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicNames {
    by_name: BTreeMap<TopicName, TopicId>,
    streams: BTreeMap<String, TopicId>,
    /// A cache of most names, each in one of its two [`candidate_slots`]. A name whose slots were both occupied is
    /// looked up in `by_name`, so even adversarial names cost no more than a tree search. The length is zero or a power
    /// of two.
    by_hash: Vec<Option<(TopicName, TopicId)>>,
}

impl TopicNames {
    pub(crate) fn get(&self, name: &str) -> Option<TopicId> {
        let at_slot = |slot: usize| self.by_hash.get(slot)?.as_ref().filter(|(n, _)| n.as_str() == name);
        let [first, second] = candidate_slots(name, self.by_hash.len());
        let cached = at_slot(first).or_else(|| at_slot(second));
        cached.map(|(_, id)| *id).or_else(|| self.by_name.get(name).copied())
    }

    pub(crate) fn insert(&mut self, name: TopicName, id: TopicId) {
        self.remove(&name);
        self.by_name.insert(name.clone(), id);
        self.streams.extend(stream_name(name.as_str()).map(|stream| (stream.to_owned(), id)));
        if self.by_name.len() * SLOTS_PER_NAME > self.by_hash.len() {
            let slot_count = (self.by_name.len() * SLOTS_PER_NAME).next_power_of_two();
            self.by_hash = vec![None; slot_count];
            self.by_name.iter().for_each(|(name, id)| insert_into_free_slot(&mut self.by_hash, name, *id));
        } else {
            insert_into_free_slot(&mut self.by_hash, &name, id);
        }
    }

    pub(crate) fn remove(&mut self, name: &TopicName) {
        self.by_name.remove(name);
        if let Some(stream) = stream_name(name.as_str()) {
            self.streams.remove(stream);
        }
        for slot in candidate_slots(name.as_str(), self.by_hash.len()) {
            if let Some(cached) = self.by_hash.get_mut(slot) {
                cached.take_if(|(cached_name, _)| cached_name == name);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// The topics of the streams, by the names of the streams.
    pub(crate) fn streams(&self) -> &BTreeMap<String, TopicId> {
        &self.streams
    }

    /// The topic IDs, ordered by name.
    pub(crate) fn ids(&self) -> impl Iterator<Item = TopicId> {
        self.by_name.values().copied()
    }
}

/// The two slots in which a name can be stored in a table of the given size.
fn candidate_slots(name: &str, slot_count: usize) -> [usize; 2] {
    let hash = xxh3_64(name.as_bytes());
    let mask = (slot_count as u64).wrapping_sub(1);
    [hash, hash >> 32].map(|part| usize::try_from(part & mask).unwrap_or(0))
}

fn insert_into_free_slot(by_hash: &mut [Option<(TopicName, TopicId)>], name: &TopicName, id: TopicId) {
    let slots = candidate_slots(name.as_str(), by_hash.len());
    if let Some(free) = slots.into_iter().find(|slot| by_hash.get(*slot).is_some_and(Option::is_none)) {
        by_hash[free] = Some((name.clone(), id));
    }
}

/// The layout of the hash table is not part of the replicated state.
impl PartialEq for TopicNames {
    fn eq(&self, other: &Self) -> bool {
        self.by_name == other.by_name
    }
}

impl Eq for TopicNames {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The table is small enough that many names find both of their slots occupied.
        #[test]
        fn names_are_found_until_they_are_removed(steps in prop::collection::vec((0..150u64, prop::bool::weighted(0.7)), 0..400)) {
            let (mut names, mut model) = (TopicNames::default(), BTreeMap::new());
            for (at, (number, is_insert)) in (1..).zip(steps) {
                let name = TopicName::parse(&format!("t{number}")).unwrap();
                if is_insert {
                    names.insert(name.clone(), TopicId::new(at));
                    model.insert(name, TopicId::new(at));
                } else {
                    names.remove(&name);
                    model.remove(&name);
                }
            }
            for number in 0..150 {
                let name = format!("t{number}");
                prop_assert_eq!(names.get(&name), model.get(name.as_str()).copied());
            }
            prop_assert_eq!(names.len(), model.len());
            prop_assert!(names.ids().eq(model.into_values()));
        }
    }

    #[test]
    fn nearly_all_names_are_in_the_hash_table() {
        let mut names = TopicNames::default();
        let name = |number: u64| TopicName::parse(&format!("orders.{number}")).unwrap();
        (0..32_768).for_each(|number| names.insert(name(number), TopicId::new(number)));
        let placed = names.by_hash.iter().flatten().count();
        assert!(placed < 32_768 && placed > 32_000, "{placed}");
    }
}
