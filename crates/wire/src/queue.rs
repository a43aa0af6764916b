//! Reads the parts of a queue's description. Protobuf makes them optional, but a node always sets them.

use crate::v1;
use std::sync::LazyLock;

impl v1::Queue {
    /// The statistics of the queue. They are empty if the description has none.
    pub fn stats(&self) -> &v1::QueueStats {
        static EMPTY: LazyLock<v1::QueueStats> = LazyLock::new(v1::QueueStats::default);

        self.stats.as_ref().unwrap_or_else(|| &EMPTY)
    }

    /// The name of the queue.
    pub fn name(&self) -> &str {
        &self.stats().name
    }

    /// The counters of the queue.
    pub fn counters(&self) -> v1::QueueCounters {
        self.stats().counters()
    }
}

impl v1::QueueStats {
    /// The counters of the queue. They are all zero if the statistics have none.
    pub fn counters(&self) -> v1::QueueCounters {
        self.counters.unwrap_or_default()
    }
}

impl v1::QueueCounters {
    /// Number of unsettled messages. Dead letters do not count.
    pub fn unsettled(&self) -> u64 {
        self.ready + self.leased + self.delayed
    }
}

impl v1::QueueHealth {
    /// Number of dead letters that wait for an operator.
    pub fn dead_letters(&self) -> u64 {
        self.kept_dead_letters + self.queued_dead_letters
    }
}
