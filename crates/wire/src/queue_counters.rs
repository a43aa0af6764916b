//! Reads the message counters of a queue from the cluster's description of it.

use crate::v1;

impl v1::DescribeQueueResponse {
    /// The counters of the queue. They are all zero if the description has none.
    pub fn counters(&self) -> v1::QueueCounters {
        self.queue.as_ref().and_then(|queue| queue.counters).unwrap_or_default()
    }
}

impl v1::QueueCounters {
    /// Number of unsettled messages. Dead letters do not count.
    pub fn unsettled(&self) -> u64 {
        self.ready + self.leased + self.delayed
    }
}
