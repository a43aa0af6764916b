//! Hooks through which the simulator observes the production code and injects bugs into it.
//!
//! - A *probe* ([`reached`]) marks a rare code path. A run of many seeds must reach every probe, which shows that the
//!   path is tested.
//! - A *planted bug* ([`bug_enabled`]) is a deliberate mistake that the simulator can turn on, to verify that its
//!   checks detect the mistake.
//! - A *small page* ([`page_size`]) holds only a few records, so that a short run fills many rows.
//! - A *held version* ([`held_version`]) lets one node pose as an older release, so that the cluster stays at that version.
//! - A *fact* ([`record`]) reports an event to the simulator's invariant checks.
//!
//! Without debug assertions the hooks compile to nothing. With them, their state is thread-local: each simulation
//! runs on one thread, so several can run in parallel.

use crate::{ConsumerId, GroupId, LogId, NodeId, QueueId, TopicId, Voter};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Whether the hooks are active. A constant, so that the compiler removes them from a release. It is not a feature,
/// because cargo would also enable that in a release that is built together with the simulator.
pub const ENABLED: bool = cfg!(debug_assertions);

/// Records in a small page.
const SMALL_PAGE_SIZE: u64 = 4;

thread_local! {
    static BUG: Cell<Option<&'static str>> = const { Cell::new(None) };
    static SMALL_PAGES: Cell<bool> = const { Cell::new(false) };
    static HELD_VERSION: Cell<Option<(NodeId, u32)>> = const { Cell::new(None) };
    static BUG_HITS: Cell<u64> = const { Cell::new(0) };
    static PROBE_HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
    static FACTS: RefCell<Option<Vec<Fact>>> = const { RefCell::new(None) };
}

/// An event on a node, from which the simulator checks invariants while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A replica has stored a message whose confirm has no offset.
    Stored {
        /// The offset in the topic to which the message was published.
        offset: u64,
        /// The encoded message.
        message: bytes::Bytes,
    },
    /// A replica appended an entry to its log. The entry may not be durable yet.
    Appended {
        /// The replica.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The entry.
        id: LogId,
        /// The [`digest`] of the entry's bytes.
        digest: u64,
    },
    /// A replica removed the entries after `last` from its log.
    Truncated {
        /// The replica.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// Index of the last remaining entry; `None` if all unpurged entries were removed.
        last: Option<u64>,
    },
    /// A replica applied an entry.
    Applied {
        /// The replica.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The entry.
        id: LogId,
        /// The state machine's hash after the entry.
        state: u64,
    },
    /// A replica installed a snapshot.
    Installed {
        /// The replica.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The last entry that the snapshot covers.
        last: LogId,
        /// The state machine's hash after the install.
        state: u64,
    },
    /// Messages were dropped or dead-lettered because a queue's backlog was full. Every replica reports this,
    /// and reports it again when it replays the entry.
    Evicted {
        /// The Raft group.
        group: GroupId,
        /// The full queue.
        queue: QueueId,
        /// Topic of the messages.
        topic: TopicId,
        /// Offset of the first message.
        offset: u64,
        /// Number of messages.
        count: u64,
    },
    /// A replica was loaded from disk after a start.
    Recovered {
        /// The replica.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The last purged entry.
        purged: Option<LogId>,
        /// The last entry in the log.
        last: Option<LogId>,
    },
    /// A replica has durably voted.
    Voted {
        /// The replica that voted.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The term of the vote.
        term: u64,
        /// The candidate that received the vote.
        candidate: Voter,
    },
    /// Messages were leased to a consumer.
    Leased {
        /// The Raft group.
        group: GroupId,
        /// The consumer that holds the lease.
        consumer: ConsumerId,
        /// Position of the first message.
        position: u64,
        /// Number of consecutive messages.
        count: u64,
        /// The delivery attempt.
        attempt: u32,
        /// Number of messages granted to the consumer before these.
        granted_before: u64,
    },
    /// A node received a heartbeat from another node.
    HeartbeatReceived {
        /// The group whose session the heartbeat renews.
        group: GroupId,
        /// The receiver.
        by: NodeId,
        /// The sender.
        node: NodeId,
    },
    /// A leader is about to expire the session of a node that has stopped sending heartbeats.
    NodeExpiring {
        /// The group of the session.
        group: GroupId,
        /// The leader.
        by: NodeId,
        /// The silent node.
        node: NodeId,
    },
    /// A replica is the leader of its group.
    Leading {
        /// The leader.
        voter: Voter,
        /// The Raft group.
        group: GroupId,
        /// The leader's term.
        term: u64,
    },
    /// The leader of the system group is about to start a move that takes a replica off a node that stays in the cluster.
    GivingUp {
        /// The group that moves.
        group: GroupId,
        /// The node that will delete its replica.
        node: NodeId,
        /// Number of the group's replicas before the move.
        replicas: usize,
        /// The group's replica count.
        wanted: usize,
    },
}

/// A digest of bytes for a [`Fact`]: FNV-1a (Fowler, Noll, Vo).
pub fn digest(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

/// Marks a rare code path: counts one hit of the named probe.
#[inline(always)]
pub fn reached(point: &'static str) {
    if ENABLED {
        PROBE_HITS.with_borrow_mut(|probe_hits| *probe_hits.entry(point).or_default() += 1);
    }
}

/// Returns whether the named planted bug is enabled, and counts a hit if it is. Always false in a release.
#[inline(always)]
pub fn bug_enabled(bug: &'static str) -> bool {
    let enabled = ENABLED && BUG.get() == Some(bug);
    if enabled {
        BUG_HITS.set(BUG_HITS.get() + 1);
    }
    enabled
}

/// Whether a simulation is running on this thread. Always false in a release.
#[inline(always)]
pub fn is_running() -> bool {
    ENABLED && FACTS.with_borrow(Option::is_some)
}

/// The number of records in a page: `usual`, unless the simulation uses small pages.
#[inline(always)]
pub fn page_size(usual: u64) -> u64 {
    if ENABLED && SMALL_PAGES.get() { SMALL_PAGE_SIZE } else { usual }
}

/// The version of the state machine that a node claims to support, if the simulation has set one.
#[inline(always)]
pub fn held_version(node: NodeId) -> Option<u32> {
    let (held, version) = ENABLED.then(|| HELD_VERSION.get())??;

    (held == node).then_some(version)
}

/// Records a fact if a simulation is running on this thread.
#[inline(always)]
pub fn record(fact: impl FnOnce() -> Fact) {
    if ENABLED {
        FACTS.with_borrow_mut(|facts| facts.as_mut().map(|facts| facts.push(fact())));
    }
}

/// Starts a simulation on this thread: resets the counters, starts recording facts, and enables `bug`.
///
/// # Panics
/// If the hooks are not [`ENABLED`], because most checks could then not fail.
#[expect(clippy::assertions_on_constants, reason = "a release must still compile")]
pub fn start(bug: Option<&'static str>) {
    assert!(ENABLED, "a simulation needs debug assertions: use the profile `dev` or `sim`");

    BUG.set(bug);
    BUG_HITS.set(0);
    PROBE_HITS.take();
    FACTS.set(Some(Vec::new()));
}

/// Makes all pages on this thread small. Call this before any state is written.
pub fn use_small_pages() {
    SMALL_PAGES.set(true);
}

/// Lets a node claim to support only an older version of the state machine. `None` ends that.
pub fn hold_version(held: Option<(NodeId, u32)>) {
    HELD_VERSION.set(held);
}

/// Removes and returns the facts recorded since the last call.
pub fn take_facts() -> Vec<Fact> {
    FACTS.with_borrow_mut(|facts| facts.as_mut().map(std::mem::take)).unwrap_or_default()
}

/// Returns how often each probe was reached in this simulation.
pub fn probe_hits() -> BTreeMap<&'static str, u64> {
    PROBE_HITS.with_borrow(Clone::clone)
}

/// Returns how often the enabled bug was triggered in this simulation.
pub fn bug_hits() -> u64 {
    BUG_HITS.get()
}
