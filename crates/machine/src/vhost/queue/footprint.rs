//! Estimates the memory of one queue.

use super::Queue;
use crate::vhost::footprint::{FILTER_BYTES, Footprint, KEY_BYTES, PACKET_ID_BYTES, QUEUE_BYTES, RUN_BYTES};

impl Queue {
    pub(crate) fn add_to_footprint(&self, footprint: &mut Footprint) {
        let Self { ready, delayed, leases, dead_letters, keys, message_ids, counters, .. } = self;
        let unpacked_runs = leases.len() + keys.ready_count();

        footprint.object_bytes += QUEUE_BYTES;
        footprint.message_bytes +=
            ready.memory_bytes() + delayed.memory_bytes() + dead_letters.memory_bytes();
        footprint.message_bytes += unpacked_runs as u64 * RUN_BYTES + message_ids.count() * KEY_BYTES;
        footprint.messages += self.backlog() + counters.dead;

        if let Some(session) = &self.mqtt {
            let packet_ids = session.published.len() + session.received.len();
            footprint.object_bytes += session.filters.count() as u64 * FILTER_BYTES;
            footprint.message_bytes += packet_ids as u64 * PACKET_ID_BYTES;
        }
    }

    /// The number of ready and delayed runs.
    pub(crate) fn waiting_runs(&self) -> u64 {
        (self.ready.len() + self.delayed.len()) as u64
    }
}
