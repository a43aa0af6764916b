//! The order in which consumers get room on a channel that has a prefetch limit.

use quorate_types::ConsumerId;
use std::collections::{BTreeMap, VecDeque};

/// For each channel, the *line* of consumers that had messages while the channel had no room. The first gets the next room, so
/// that a busy queue cannot starve the others.
#[derive(Default)]
pub(crate) struct Lines(BTreeMap<u16, VecDeque<ConsumerId>>);

impl Lines {
    /// Adds a consumer to the end of its channel's line, unless it has a place.
    pub(crate) fn join(&mut self, channel: u16, consumer: ConsumerId) {
        let line = self.0.entry(channel).or_default();

        if !line.contains(&consumer) {
            line.push_back(consumer);
        }
    }

    pub(crate) fn leave(&mut self, channel: u16, consumer: ConsumerId) {
        let Some(line) = self.0.get_mut(&channel) else { return };

        line.retain(|other| *other != consumer);
        if line.is_empty() {
            self.0.remove(&channel);
        }
    }

    /// Whether no other consumer of the channel has waited longer.
    pub(crate) fn is_next(&self, channel: u16, consumer: ConsumerId) -> bool {
        self.0.get(&channel).and_then(VecDeque::front).is_none_or(|first| *first == consumer)
    }

    /// The first consumer of each line.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = ConsumerId> {
        self.0.values().filter_map(|line| line.front().copied())
    }
}
