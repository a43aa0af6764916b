//! The clock from which a leader takes the timestamps of its batches (log entries).
//!
//! Once per term, the leader takes a base time: the lower median of the voters' wall clocks, as measured by heartbeats.
//! If it does not know the clocks of a majority yet, it takes its own. From then on the time advances with the
//! monotonic clock, so a jump of the leader's wall clock has no effect. The measurements also advance with the
//! monotonic clock, so that a jump of this node's clock before its election does not distort its estimate of the other
//! clocks.
//!
//! The state machine's time, the log time, never goes back. If the clocks of a majority were ahead for a
//! while, the log time stays ahead of the true time. It then advances one eighth slower until the clocks have
//! caught up: timers fire a little late, but never stall.

use parking_lot::Mutex;
use quorate_types::{Clock, GroupId, Millis, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A leader whose clock differs from the median by more than this transfers leadership to a voter with a better clock.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(5);

/// Time that is ahead of the clocks advances slower by one part in this many: a lead of one hour is gone after eight
/// hours.
pub(crate) const SLOWDOWN_DIVISOR: u32 = 8;

/// Provides the timestamps for all groups that this node leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderClock {
    clock: Arc<dyn Clock>,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    /// For each peer: the last reading of its wall clock, and the local instant of that reading.
    clocks: BTreeMap<NodeId, (Millis, Instant)>,
    /// For each group: the base time of the latest term in which this node timestamped a batch.
    bases: BTreeMap<GroupId, Base>,
}

/// The base from which a group's time is computed during one term.
#[derive(Clone, Copy)]
struct Base {
    term: u64,
    /// The median of the clocks at the start of the term, and the instant at which it was taken.
    median: (Millis, Instant),
    /// The state machine's time when it was found to be ahead of the median, and the instant of that finding.
    ahead: Option<(Millis, Instant)>,
}

impl Base {
    fn time_at(&self, now: Instant) -> Millis {
        let (median, measured_at) = self.median;
        let time = median.after(now - measured_at);
        self.ahead.map_or(time, |(log_time, measured_at)| {
            let elapsed = now - measured_at;
            time.max(log_time.after(elapsed - elapsed / SLOWDOWN_DIVISOR))
        })
    }
}

impl LeaderClock {
    /// Creates a leader clock on top of this node's wall clock.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Arc::default() }
    }

    /// Reads this node's wall clock, which heartbeats report to other nodes.
    pub(crate) fn wall(&self) -> Millis {
        self.clock.now()
    }

    /// Records that a peer reported `peer_time` in a round trip that started at `sent_at` and ends now. The error is at
    /// most half the round trip.
    pub(crate) fn record_peer_time(&self, peer: NodeId, sent_at: Instant, peer_time: Millis) {
        self.inner.lock().clocks.insert(peer, (peer_time, sent_at + sent_at.elapsed() / 2));
    }

    /// Returns the timestamp for the group's next batch, proposed in `term`. The first call in a term fixes the base,
    /// until most clocks jump forward.
    pub(crate) fn timestamp(&self, group: GroupId, term: u64, voters: &[NodeId], me: NodeId) -> Millis {
        let wall = self.clock.now();
        let mut inner = self.inner.lock();
        let now = Instant::now();
        let median = inner.median_offset(wall, voters, me);
        let median = Millis::new(wall.get().saturating_add_signed(median));
        let new_base = Base { term, median: (median, now), ahead: None };
        let known = voters.iter().filter(|voter| **voter == me || inner.clocks.contains_key(voter)).count();
        let base = inner.bases.entry(group).or_insert(new_base);

        // A log time that stayed behind corrected clocks would jump at the next election, and expire fresh messages.
        let is_behind = 2 * known > voters.len() && median > base.time_at(now).after(SKEW_MAX);
        if base.term != term || is_behind {
            *base = new_base;
        }
        base.time_at(now)
    }

    /// Like [`Self::timestamp`], but continues from `log_time`, the state machine's current time, if that is later.
    /// Otherwise a leader whose clock is behind could not advance the time, and no timer would fire until its clock
    /// caught up.
    pub(crate) fn timestamp_at_least(
        &self,
        group: GroupId,
        term: u64,
        voters: &[NodeId],
        me: NodeId,
        log_time: Millis,
    ) -> Millis {
        let timestamp = self.timestamp(group, term, voters, me);
        if timestamp < log_time
            && let Some(base) = self.inner.lock().bases.get_mut(&group)
        {
            base.ahead = Some((log_time, Instant::now()));
        }
        timestamp.max(log_time)
    }

    /// How far this node's clock is from the median of the voters' clocks. Zero until a majority of them is known.
    pub(crate) fn skew(&self, voters: &[NodeId], me: NodeId) -> Duration {
        let wall = self.clock.now();
        Duration::from_millis(self.inner.lock().median_offset(wall, voters, me).unsigned_abs())
    }

    /// Returns whether another node's clock, as last measured, is too far from the median for that node to lead.
    pub(crate) fn is_skewed(&self, voters: &[NodeId], me: NodeId, node: NodeId) -> bool {
        let wall = self.clock.now();
        let inner = self.inner.lock();
        let median = inner.median_offset(wall, voters, me);
        let skew = inner.offset(wall, node).map(|offset| Duration::from_millis(offset.abs_diff(median)));
        skew.is_some_and(|off| off > SKEW_MAX)
    }
}

impl Inner {
    /// A node's clock minus ours, in milliseconds.
    fn offset(&self, wall: Millis, node: NodeId) -> Option<i64> {
        let (clock, measured_at) = self.clocks.get(&node)?;
        let peer_time = i128::from(clock.after(measured_at.elapsed()).get());
        i64::try_from(peer_time - i128::from(wall.get())).ok()
    }

    /// Returns the lower median of the known offsets, including our own (0). Returns 0 until a majority is known.
    fn median_offset(&self, wall: Millis, voters: &[NodeId], me: NodeId) -> i64 {
        let peer_offsets = voters.iter().filter(|v| **v != me).filter_map(|v| self.offset(wall, *v));
        let mut offsets: Vec<i64> = peer_offsets.chain([0]).collect();
        if offsets.len() * 2 <= voters.len() {
            return 0;
        }
        offsets.sort_unstable();
        offsets[(offsets.len() - 1) / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct Fake(AtomicU64);
    impl Clock for Fake {
        fn now(&self) -> Millis {
            Millis::new(self.0.load(Ordering::Relaxed))
        }
    }

    const GROUP: GroupId = GroupId::new(1);

    fn nodes() -> [NodeId; 3] {
        [NodeId::new(1), NodeId::new(2), NodeId::new(3)]
    }

    #[tokio::test(start_paused = true)]
    async fn wall_clock_jump_during_term_does_not_affect_timestamps() {
        let wall = Arc::new(Fake(AtomicU64::new(1_000_000)));
        let clock = LeaderClock::new(wall.clone());
        let first = clock.timestamp(GROUP, 1, &nodes(), nodes()[0]);
        wall.0.store(9_000_000, Ordering::Relaxed);
        tokio::time::advance(Duration::from_millis(20)).await;
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), first.get() + 20);
    }

    #[tokio::test(start_paused = true)]
    async fn wall_clock_jump_before_election_does_not_affect_timestamps() {
        let wall = Arc::new(Fake(AtomicU64::new(1_000_000)));
        let clock = LeaderClock::new(wall.clone());
        clock.record_peer_time(nodes()[1], Instant::now(), Millis::new(1_000_010));
        wall.0.store(9_000_000, Ordering::Relaxed);
        tokio::time::advance(Duration::from_millis(20)).await;
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 1_000_030);
        assert!(clock.skew(&nodes(), nodes()[0]) > SKEW_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn time_ahead_of_leader_clock_keeps_advancing() {
        let clock = LeaderClock::new(Arc::new(Fake(AtomicU64::new(1_000_000))));
        let after =
            |reached| clock.timestamp_at_least(GROUP, 1, &nodes(), nodes()[0], Millis::new(reached)).get();
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 1_000_000);
        assert_eq!(after(9_000_000), 9_000_000);
        tokio::time::advance(Duration::from_millis(80)).await;
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 9_000_070);
        assert_eq!(after(9_000_010), 9_000_070);
    }

    #[tokio::test(start_paused = true)]
    async fn time_follows_the_corrected_clock_of_a_single_node() {
        let wall = Arc::new(Fake(AtomicU64::new(1_000_000)));
        let clock = LeaderClock::new(wall.clone());
        let me = nodes()[0];
        clock.timestamp(GROUP, 1, &[me], me);

        wall.0.store(9_000_000, Ordering::Relaxed);
        assert_eq!(clock.timestamp(GROUP, 1, &[me], me).get(), 9_000_000);
    }

    #[tokio::test(start_paused = true)]
    async fn time_ahead_of_clocks_converges() {
        let clock = LeaderClock::new(Arc::new(Fake(AtomicU64::new(1_000_000))));
        let mut reached = 1_060_000;
        for second in 1..=600 {
            let now = clock.timestamp_at_least(GROUP, 1, &nodes(), nodes()[0], Millis::new(reached)).get();
            assert!(now >= reached, "time went back after {second} s");
            reached = now;
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 1_600_000);
    }

    #[tokio::test(start_paused = true)]
    async fn voter_with_median_clock_is_preferred() {
        let now = Millis::new(1_000_000_000);
        let clock = |offsets: [i64; 2]| {
            let clock = LeaderClock::new(Arc::new(Fake(AtomicU64::new(now.get()))));
            for (node, offset) in [nodes()[1], nodes()[2]].into_iter().zip(offsets) {
                clock.record_peer_time(
                    node,
                    Instant::now(),
                    Millis::new(now.get().saturating_add_signed(offset)),
                );
            }
            clock
        };
        // Our clock is the latest, the earliest, then the median. Only the first two cases have a better clock: the
        // median.
        let fit =
            |offsets| [1, 2].map(|other| !clock(offsets).is_skewed(&nodes(), nodes()[0], nodes()[other]));
        assert_eq!(fit([-7_000, -16_000_000]), [true, false]);
        assert_eq!(fit([16_000_000, 15_993_000]), [false, true]);
        assert_eq!(fit([7_000, -16_000_000]), [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_base_is_the_lower_median_of_the_voters_clocks() {
        let wall = Arc::new(Fake(AtomicU64::new(1_000_000)));
        let clock = LeaderClock::new(wall);
        clock.record_peer_time(nodes()[1], Instant::now(), Millis::new(1_000_100));
        clock.record_peer_time(nodes()[2], Instant::now(), Millis::new(1_060_000));
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 1_000_100);
        assert_eq!(clock.skew(&nodes(), nodes()[0]), Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_detects_its_own_clock_skew() {
        let wall = Arc::new(Fake(AtomicU64::new(9_000_000)));
        let clock = LeaderClock::new(wall);
        clock.record_peer_time(nodes()[1], Instant::now(), Millis::new(1_000_000));
        clock.record_peer_time(nodes()[2], Instant::now(), Millis::new(1_000_010));
        assert!(clock.skew(&nodes(), nodes()[0]) > SKEW_MAX);
        assert_eq!(clock.timestamp(GROUP, 1, &nodes(), nodes()[0]).get(), 1_000_010);
    }
}
