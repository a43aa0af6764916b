//! How a topic routes messages, and the most that this can cost.

use super::Topic;
use crate::vhost::routing::binding_index::BindingIndex;
use crate::vhost::{STEPS_PER_CONTENT, STEPS_PER_ROUTE};
use quorate_topology::{HashInput, Routing};

impl Topic {
    /// Finds the bindings that match a message.
    pub(crate) fn binding_index(&self) -> &BindingIndex {
        &self.index
    }

    /// Whether a hash selects the destination of a message.
    pub(crate) fn routes_by_hash(&self) -> bool {
        self.config.routing == Routing::Hash
    }

    /// Whether the routing key of a message names the queue that receives it.
    pub(crate) fn routes_by_name(&self) -> bool {
        self.config.routing == Routing::Name
    }

    /// Whether the topic has a deduplication window.
    pub(crate) fn deduplicates(&self) -> bool {
        self.config.message_id_window.is_some()
    }

    /// Whether the topic needs the headers or properties of a message in order to route it.
    pub(crate) fn needs_content(&self) -> bool {
        self.reads_content() || self.config.has_delays
    }

    /// Whether the bindings need the headers or properties of a message.
    pub(crate) fn reads_content(&self) -> bool {
        if self.routes_by_hash() {
            self.config.hash_input != HashInput::RoutingKey
        } else {
            self.index.header_count() > 0
        }
    }

    /// The most queues that this topic's bindings select for one routing key.
    pub(crate) fn fan_out(&self) -> u64 {
        self.index.matches_max().min(self.bindings.len() as u64)
    }

    /// The most steps in this topic for messages that are all routed alike.
    pub(crate) fn steps_per_run_bound(&self) -> u64 {
        let targets = self.index.matches_max() + u64::from(self.routes_by_name());
        // The topic stores the run too. Each target is matched, compared with its other copies, and routed.
        let routing = (1 + targets + u64::from(self.deduplicates())) * (3 + STEPS_PER_ROUTE);

        let buckets = if self.routes_by_hash() { self.bindings.len() + self.topic_bindings.len() } else { 0 };
        let content = if self.needs_content() { STEPS_PER_CONTENT + self.index.header_count() } else { 0 };

        routing + buckets as u64 + content + self.index.fixed_words()
    }

    /// The most steps in this topic for each word of a routing key.
    pub(crate) fn steps_per_word_bound(&self) -> u64 {
        let floating_words = self.index.floating_words();

        floating_words + u64::from(self.index.fixed_words() + floating_words > 0)
    }
}
