//! The statistics of a node at one moment, for the metrics page and for `Cluster.Stats`.

use super::queue_selection::SelectedQueues;
use quorate_consensus::{GroupStatus, Role};
use quorate_journal::JournalStats;
use quorate_machine::{Backlog, MqttStats, VhostStats};
use quorate_storage::StorageStats;
use quorate_types::{MemoryUse, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of topics, and of queues, with individual stats on one node. It keeps the metrics page
/// small enough to be scraped every few seconds.
pub(crate) const REPORTED_MAX: usize = 1_000;

/// The stats of a node at one moment.
#[derive(Clone, Debug)]
pub(crate) struct NodeStats {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) machine_version: u32,
    pub(crate) is_ready: bool,
    pub(crate) definitions_not_applied: bool,
    /// When the node started to serve, in seconds since 1970.
    pub(crate) started_at: u64,
    pub(crate) memory: MemoryUse,
    /// Free disk is below the limit: publishes are refused.
    pub(crate) disk_low: bool,
    /// Used memory is above the limit: publishes are refused.
    pub(crate) memory_high: bool,
    /// The code of each fault, and whether the node has it.
    pub(crate) faults: Vec<(&'static str, bool)>,
    pub(crate) free_bytes: u64,
    pub(crate) pending_bytes: u64,
    pub(crate) pending_bytes_max: u64,
    pub(crate) storage: StorageStats,
    pub(crate) journal: JournalStats,
    /// The longest lag of each standby in the groups that this node leads. `None` if it is unknown for one of them.
    pub(crate) standby_lags: BTreeMap<NodeId, Option<Duration>>,
    /// The stats of each local replica, ordered by group ID.
    pub(crate) groups: Vec<GroupStats>,
}

/// The stats of one replica at one moment.
#[derive(Clone, Debug)]
pub(crate) struct GroupStats {
    pub(crate) status: GroupStatus,
    /// The group's virtual host. Empty for group 0.
    pub(crate) vhost: String,
    /// How far the time of the log is ahead of this node's wall clock.
    pub(crate) time_ahead: Duration,
    /// Number of this node's operations that the group has not answered yet.
    pub(crate) pending_operations: usize,
    /// The estimated memory of the group's state.
    pub(crate) memory_bytes: u64,
    /// The stats of the group's topics and queues. Empty for group 0. `queues_total` does not count MQTT sessions.
    pub(crate) stats: VhostStats,
    pub(crate) mqtt: MqttStats,
    pub(crate) largest_backlog: Option<Backlog>,
    pub(crate) queues: SelectedQueues,
}

impl GroupStats {
    pub(crate) fn id(&self) -> u64 {
        self.status.group.get()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.status.role == Role::Leader
    }
}
