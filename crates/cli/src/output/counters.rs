//! Reads the message counters of a queue from the cluster's description of it.

use quorate_client::v1;

/// Returns the counters in the description of a queue.
pub(crate) fn counters_of(description: &v1::DescribeQueueResponse) -> v1::QueueCounters {
    description.queue.as_ref().and_then(|queue| queue.counters).unwrap_or_default()
}

/// Returns the number of unsettled messages. Dead letters do not count.
pub(crate) fn unsettled(counters: &v1::QueueCounters) -> u64 {
    counters.ready + counters.leased + counters.delayed
}
