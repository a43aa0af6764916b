//! Estimates the memory of one topic.

use super::Topic;
use crate::vhost::footprint::{BOUND_PAIR_BYTES, Footprint, KEY_BYTES, TOPIC_BYTES};

impl Topic {
    pub(crate) fn add_to_footprint(&self, footprint: &mut Footprint) {
        let pairs = self.bindings.len() + self.topic_bindings.len() + self.removed_bindings.len();
        let keys = self.key_index.count() + self.message_ids.count();

        footprint.object_bytes +=
            TOPIC_BYTES + self.index.cost.memory_bytes + pairs as u64 * BOUND_PAIR_BYTES;
        footprint.message_bytes += self.blocks.memory_bytes() + keys * KEY_BYTES;
    }
}
