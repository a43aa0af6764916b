//! Resource shortages of nodes: low disk space and high memory use.
//!
//! Each node measures its own resources in the background and reports them in its heartbeats. If a group's leader is
//! short of disk or memory, or no majority of voters has enough, the leader says so in its heartbeat responses, and
//! every node refuses publishes to that group. A node that is short of disk or memory also refuses all publishes that
//! arrive through it. Consuming and settling continue, because they free space. So do commits that settle
//! messages, until the shortage is *critical*.
//!
//! A virtual host that has used up its [share](shares) of the memory has a shortage of its own, which affects no other. If the
//! node passes its limit all the same, small virtual hosts continue until the shortage is critical.

mod devices;
mod disk_room;
mod groups;
mod shares;
mod watermark;

pub(crate) use devices::BudgetReservation;
pub(crate) use watermark::reset_level_above;

use crate::config::Config;
use disk_room::DiskRoom;
use parking_lot::Mutex;
use quorate_consensus::{Group, Registry};
use quorate_journal::Journal;
use quorate_storage::Storage;
use quorate_types::units::format_rounded_size;
use quorate_types::{GroupId, Memory, MemoryUse, NodeId, Reason, Refusal, simulation};
use shares::Share;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use watermark::Watermark;

/// How often disk and memory are measured. A node can fill a small disk in less time, so it also measures whenever its log starts a
/// new segment.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Freed memory is returned to the OS once per this many measurements, because memory that the allocator keeps counts
/// as used. Returning it takes a few milliseconds, during which allocations may block.
const MEASUREMENTS_PER_TRIM: u32 = 30;
/// It is returned after every measurement while more than this fraction of the limit belongs to no group's state.
const UNEXPLAINED_DIVISOR: u64 = 4;
/// The budget for the log is divided once per this many measurements, which limits the snapshots that it causes.
const MEASUREMENTS_PER_LOG_BUDGET: u32 = 5;

/// The resources that a node or a group is short of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) disk: bool,
    pub(crate) memory: bool,

    /// Half of the disk space or memory that was left at the threshold is used up too.
    pub(crate) critical: bool,
}

impl Shortage {
    pub(crate) fn is_any(self) -> bool {
        self.disk || self.memory
    }
}

/// The thresholds at which a node has a shortage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watermarks {
    /// The disk is low if it has fewer free bytes than this.
    pub(crate) disk_free_bytes_min: u64,
    /// Memory is high if the process uses more bytes than this. 0 means 80% of the control group's limit or of the
    /// host's memory, whichever is lower.
    pub(crate) memory_bytes_max: u64,
}

impl Watermarks {
    /// `config` must be [fitted to the disk](Config::fit_into_disk).
    pub(crate) fn of(config: &Config) -> Self {
        debug_assert!(config.disk_free_bytes_min.is_some());

        Self {
            disk_free_bytes_min: config.disk_free_bytes_min.unwrap_or_default(),
            memory_bytes_max: config.memory_bytes_max,
        }
    }

    /// Returns the effective memory threshold, or `None` if none is configured and the memory limit is unknown.
    pub(crate) fn memory_max(self, memory: MemoryUse) -> Option<u64> {
        match (self.memory_bytes_max, memory.limit_bytes) {
            (0, 0) => None,
            (0, limit) => Some(limit / 5 * 4),
            (max, _) => Some(max),
        }
    }
}

/// This node's view of its own shortages and the shortages of other nodes.
pub(crate) struct Pressure {
    watermarks: Watermarks,
    memory: Arc<dyn Memory>,
    /// Whether any shortage might block a publish. Lets every publish skip the lock in the common case.
    may_block: AtomicBool,
    disk_room: DiskRoom,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    disk: Watermark,
    ram: Watermark,
    is_critical: bool,
    free_bytes: u64,
    memory_use: MemoryUse,

    /// The nodes that last reported a shortage, including this node.
    nodes: BTreeMap<NodeId, Shortage>,
    /// The nodes that send no heartbeats.
    silent_nodes: Vec<NodeId>,
    /// The groups whose leader refuses publishes, with the reason.
    leaders: BTreeMap<GroupId, Shortage>,
    shares: BTreeMap<GroupId, Share>,
    /// The groups that have used up their share.
    over_share: BTreeMap<GroupId, Shortage>,
    /// The memory below the limit at the last measurement. `None` if there is no limit.
    free_memory_bytes: Option<u64>,
    memory_read_at: Option<Instant>,
}

impl State {
    fn of_node(&self, node: NodeId) -> Shortage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn own(&self) -> Shortage {
        Shortage { disk: self.disk.is_tripped(), memory: self.ram.is_tripped(), critical: self.is_critical }
    }
}

impl Pressure {
    /// Creates a state without measurements.
    pub(crate) fn new(watermarks: Watermarks, memory: Arc<dyn Memory>) -> Self {
        Self {
            watermarks,
            memory,
            may_block: AtomicBool::new(false),
            disk_room: DiskRoom::default(),
            state: Mutex::default(),
        }
    }

    /// Returns the free bytes on the data disk at the last measurement.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.state.lock().free_bytes
    }

    /// Returns the free bytes below which this node refuses publishes.
    pub(crate) fn disk_free_bytes_min(&self) -> u64 {
        self.watermarks.disk_free_bytes_min
    }

    /// Returns this process's memory use at the last measurement.
    pub(crate) fn memory(&self) -> MemoryUse {
        self.state.lock().memory_use
    }

    /// Returns the memory use above which this node refuses publishes, if it is known.
    pub(crate) fn memory_bytes_max(&self) -> Option<u64> {
        self.watermarks.memory_max(self.memory())
    }

    /// Returns this node's shortages.
    pub(crate) fn own(&self) -> Shortage {
        self.state.lock().own()
    }

    /// Records the shortages that a node reported.
    pub(crate) fn record_node(&self, node: NodeId, shortage: Shortage) {
        self.update_state(|state| insert_or_clear(&mut state.nodes, node, shortage));
    }

    pub(crate) fn set_silent_nodes(&self, nodes: Vec<NodeId>) {
        self.state.lock().silent_nodes = nodes;
    }

    /// Records the shortages that block publishes to a group, according to its leader.
    pub(crate) fn record_leader(&self, group: GroupId, shortage: Shortage) {
        self.update_state(|state| insert_or_clear(&mut state.leaders, group, shortage));
    }

    /// Returns the shortages that a node last reported.
    pub(crate) fn of_node(&self, node: NodeId) -> Shortage {
        self.state.lock().of_node(node)
    }

    /// Returns whether a node last reported any shortage.
    pub(crate) fn has_shortage(&self, node: NodeId) -> bool {
        self.of_node(node).is_any()
    }

    /// Measures this node's disk and memory regularly, until the node stops.
    pub(crate) async fn run(
        self: Arc<Self>,
        me: NodeId,
        storage: Storage,
        registry: Registry,
        journal: Arc<Journal>,
        stop: CancellationToken,
    ) {
        let mut measurements = 0;
        while !stop.is_cancelled() {
            self.measure(me, &storage, &registry, &journal).await;
            let is_disk_low = self.own().disk;
            storage.log().set_scarce_free_bytes(is_disk_low.then(|| self.free_bytes()));
            if measurements % MEASUREMENTS_PER_LOG_BUDGET == 0 {
                let spare_bytes = self.free_bytes().saturating_sub(self.watermarks.disk_free_bytes_min);
                registry.divide_log_budget(if is_disk_low { 0 } else { spare_bytes });
            }

            measurements = (measurements + 1) % MEASUREMENTS_PER_TRIM;
            if measurements == 0 {
                self.memory.release_unused();
            }

            let next_at = registry.tick_schedule().next(MEASURE_INTERVAL);
            while Instant::now() < next_at
                && timeout_at(next_at, storage.log().segment_started()).await.is_ok()
            {
                self.measure(me, &storage, &registry, &journal).await;
            }
        }
    }

    /// Asks the allocator to return freed memory to the OS now. Does not wait.
    pub(crate) fn release_unused_memory(&self) {
        self.memory.release_unused();
    }

    /// Measures this node's disk and memory, and updates the shortages of the groups that this node leads.
    pub(crate) async fn measure(
        &self,
        me: NodeId,
        storage: &Storage,
        registry: &Registry,
        journal: &Journal,
    ) {
        // On a timeout the free space is unknown. The sync statistics show that the disk is slow.
        let free = timeout(MEASURE_INTERVAL, storage.free_bytes()).await.ok().and_then(Result::ok);

        let free = free
            .map(|free| free.saturating_add(journal.yield_space(free, self.watermarks.disk_free_bytes_min)));
        self.record_measurement(me, free, self.memory.read());
        for group in registry.groups() {
            if group.leadership().borrow().is_leader {
                self.record_leader(group.id(), self.shortage_as_leader(me, &group));
            }
        }
        self.update_shares();
    }

    /// Returns the shortages that block publishes to a group that this node, `me`, leads.
    pub(crate) fn shortage_as_leader(&self, me: NodeId, group: &Group) -> Shortage {
        if self.state.lock().nodes.is_empty() {
            return Shortage::default();
        }
        self.blocking_shortage(me, group.voting_nodes())
    }

    /// Returns the disk and memory shortages that block publishes. A shortage does so if it affects the leader `me`
    /// while it is a voter, or if no majority of the voters is both alive and free of it.
    fn blocking_shortage(&self, me: NodeId, voters: impl IntoIterator<Item = NodeId>) -> Shortage {
        let (state, voters) = (self.state.lock(), Vec::from_iter(voters));
        let lacks = |resource: fn(Shortage) -> bool| {
            let is_short = |node: &NodeId| resource(state.of_node(*node));
            let unusable = voters.iter().filter(|node| is_short(node) || state.silent_nodes.contains(node));

            (voters.contains(&me) && is_short(&me))
                || (voters.iter().any(is_short) && voters.len() <= 2 * unusable.count())
        };
        Shortage { disk: lacks(|s| s.disk), memory: lacks(|s| s.memory), critical: lacks(|s| s.critical) }
    }

    /// Checks that this node may accept publishes to a group. Consuming and settling are never refused for a shortage,
    /// because they free space.
    ///
    /// # Errors
    /// `DISK_LOW` or `MEMORY_HIGH`.
    pub(crate) fn check(&self, group: GroupId) -> Result<(), Refusal> {
        if !self.may_block.load(Ordering::Relaxed) {
            return Ok(());
        }

        let state = self.state.lock();
        let own = state.own();
        let leader = state.leaders.get(&group).copied().unwrap_or_default();
        let is_over_share = state.over_share.contains_key(&group);
        // Another virtual host has caused the shortage, and is already stopped.
        let is_spared = !is_over_share && !state.over_share.is_empty() && !own.critical && !leader.critical;
        drop(state);

        let affected = |own: bool| if own { "this node" } else { "nodes that a majority needs" };
        if own.disk || leader.disk {
            simulation::reached("publish refused for a full disk");
            let text = format!(
                "too little free disk for new messages on {}: consume or purge stored messages, or add disk space",
                affected(own.disk)
            );
            return Err(Refusal::new(Reason::DiskLow, text));
        }
        if (own.memory || leader.memory) && !is_spared {
            let text = format!(
                "too much memory is used for new messages on {}: publish more slowly, or add memory",
                affected(own.memory)
            );
            return Err(Refusal::new(Reason::MemoryHigh, text));
        }
        if is_over_share {
            let text = "the virtual host has used up its share of this node's memory: consume or purge messages, delete queues or bindings, or add memory";
            return Err(Refusal::new(Reason::MemoryHigh, text));
        }
        Ok(())
    }

    /// Returns whether the group, this node, or the nodes that a majority of the group needs, use too much memory.
    pub(crate) fn is_short_of_memory(&self, group: GroupId) -> bool {
        self.may_block.load(Ordering::Relaxed) && {
            let state = self.state.lock();
            state.free_memory_for(group) == 0 || state.over_share.contains_key(&group)
        }
    }

    /// Like [`Self::check`], for a commit that also settles messages. Without such commits, a worker could not drain the
    /// backlog that causes the shortage.
    ///
    /// # Errors
    /// `DISK_LOW` or `MEMORY_HIGH` if the shortage is critical.
    pub(crate) fn check_settling_commit(&self, group: GroupId) -> Result<(), Refusal> {
        let is_critical = self.may_block.load(Ordering::Relaxed) && {
            let state = self.state.lock();
            let mut shortages = state.leaders.get(&group).into_iter().chain(state.over_share.get(&group));
            state.is_critical || shortages.any(|shortage| shortage.critical)
        };
        if is_critical { self.check(group) } else { Ok(()) }
    }

    /// Records a measurement of this node, `me`, and updates its shortages.
    fn record_measurement(&self, me: NodeId, free_bytes: Option<u64>, memory_use: MemoryUse) {
        self.record_use(me, free_bytes, memory_use);

        // Freed memory counts as used until it is returned, and would keep publishes refused until the next regular trim.
        if self.own().memory || !self.state.lock().over_share.is_empty() || self.has_unexplained_memory() {
            self.memory.release_unused();
        }
    }

    /// Whether the node uses much more than the state of its groups, as it does after a large virtual host was deleted.
    fn has_unexplained_memory(&self) -> bool {
        let state = self.state.lock();
        let state_bytes: u64 = state.shares.values().map(|share| share.footprint.bytes()).sum();
        let other_bytes = state.memory_use.used_bytes.saturating_sub(state_bytes);

        self.watermarks
            .memory_max(state.memory_use)
            .is_some_and(|max| other_bytes > max / UNEXPLAINED_DIVISOR)
    }

    fn record_use(&self, me: NodeId, free_bytes: Option<u64>, memory_use: MemoryUse) {
        self.update_state(|state| {
            let previous = state.of_node(me);
            if let Some(free) = free_bytes {
                state.free_bytes = free;
                state.disk.check_min(free, self.watermarks.disk_free_bytes_min);
            }
            state.memory_use = memory_use;
            state.memory_read_at = Some(Instant::now());
            state.is_critical =
                state.disk.is_tripped() && state.free_bytes < self.watermarks.disk_free_bytes_min / 2;
            if let Some(max) = self.watermarks.memory_max(memory_use) {
                // The node should stay within a quarter above its threshold, even if the machine has more.
                let ceiling = memory_use.limit_bytes.clamp(max, max.saturating_add(max / 4));

                state.ram.check_max(memory_use.used_bytes, max);
                state.is_critical |= memory_use.used_bytes > max.midpoint(ceiling);
                state.free_memory_bytes = Some(max.saturating_sub(memory_use.used_bytes));
            }

            let own = state.own();
            insert_or_clear(&mut state.nodes, me, own);
            self.log_change(previous, state);
        });
    }

    /// Says why this node starts or stops to refuse publishes.
    fn log_change(&self, previous: Shortage, state: &State) {
        let own = state.own();

        if own.disk && !previous.disk {
            let free = format_rounded_size(state.free_bytes);
            let min = format_rounded_size(self.watermarks.disk_free_bytes_min);
            tracing::warn!(
                "this node is low on disk space and refuses publishes: {free} are free, and disk_free_bytes_min is {min}. \
                 Consume or purge messages, enlarge the disk, or lower that setting"
            );
        }
        if own.memory && !previous.memory {
            let used = format_rounded_size(state.memory_use.used_bytes);
            let max = format_rounded_size(self.watermarks.memory_max(state.memory_use).unwrap_or_default());
            tracing::warn!(
                "this node is low on memory and refuses publishes: it uses {used}, and memory_bytes_max is {max}"
            );
        }
        if previous.is_any() && !own.is_any() {
            tracing::info!("this node has enough disk space and memory again");
        }
    }

    fn update_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);

        let may_block = state.own().is_any() || !state.leaders.is_empty() || !state.over_share.is_empty();
        self.may_block.store(may_block, Ordering::Relaxed);
        result
    }
}

fn insert_or_clear<K: Ord>(map: &mut BTreeMap<K, Shortage>, key: K, shortage: Shortage) {
    if shortage.is_any() {
        map.insert(key, shortage);
    } else {
        map.remove(&key);
    }
}

#[cfg(test)]
mod tests;
