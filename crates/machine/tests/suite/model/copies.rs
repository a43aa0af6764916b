//! Messages that reach a queue through several topics in the model. The queue receives one copy.

use crate::model::queue::ModelQueue;
use crate::model::vhost::Model;
use std::collections::BTreeSet;

/// A message in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) topic: &'static str,
    pub(crate) offset: u64,
}

/// The copies of messages that a queue must not receive.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    pub(crate) skipped: BTreeSet<Location>,
    /// If a backfill routes the first location, the second is skipped.
    alternatives: BTreeSet<(Location, Location)>,
}

impl Copies {
    /// Records that a backfill has routed a message.
    pub(crate) fn skip_alternatives(&mut self, routed: Location) {
        let pairs = self.alternatives.iter().filter(|(first, _)| *first == routed);
        self.skipped.extend(pairs.map(|(_, other)| *other));
    }

    /// Forgets the copies in a topic below offset `end`, before they are replayed.
    pub(crate) fn start_replay(&mut self, topic: &str, end: u64) {
        let is_replayed = |location: &Location| location.topic == topic && location.offset < end;

        self.skipped.retain(|location| !is_replayed(location));
        self.alternatives.retain(|(first, _)| !is_replayed(first));
    }

    pub(crate) fn rename_topic(&mut self, old: &'static str, new: &'static str) {
        let renamed = |at: Location| if at.topic == old { Location { topic: new, ..at } } else { at };

        self.skipped = self.skipped.iter().copied().map(renamed).collect();
        self.alternatives = self.alternatives.iter().map(|(a, b)| (renamed(*a), renamed(*b))).collect();
    }
}

impl Model {
    /// Decides which copy of a new message each queue receives. `locations` are in the order of routing.
    pub(crate) fn choose_copies(&mut self, routing_key: &str, locations: &[Location]) {
        let names: Vec<&'static str> = self.queues.keys().copied().collect();

        for name in names {
            let mut selected = locations.to_vec();
            selected.retain(|location| self.selects(&self.queues[name], location.topic, routing_key));

            let queue = self.queues.get_mut(name).unwrap();
            let direct = selected.iter().find(|location| !queue.cursors.contains_key(location.topic));
            for location in &selected {
                let others = selected.iter().filter(|other| *other != location);
                match direct {
                    Some(direct) if direct == location => queue.copies.skipped.extend(others),
                    Some(_) => {}
                    None => queue.copies.alternatives.extend(others.map(|other| (*location, *other))),
                }
            }
        }
    }

    /// How often a new message counts against a backlog limit: once, or once for each backfill that may route it.
    pub(crate) fn expected_copies(&self, queue: &ModelQueue, first: &'static str, routing_key: &str) -> u64 {
        let mut topics = self.reached(first, routing_key);
        topics.retain(|topic| self.selects(queue, topic, routing_key));

        let has_direct_route = topics.iter().any(|topic| !queue.cursors.contains_key(topic));
        if has_direct_route { 1 } else { topics.len() as u64 }
    }
}
