//! Heartbeat bookkeeping: for which groups this node may still deliver messages, and when it last heard from each other
//! node.
//!
//! Both sides use monotonic time. A node stops delivering for a group half a session timeout after it *sent* the last
//! heartbeat that the group's leader answered. A leader expires a node a full session timeout after it *received* the
//! last such heartbeat. So whatever the network does, a node stops delivering before its leases are given to other
//! consumers.

use parking_lot::Mutex;
use quorate_consensus::Group;
use quorate_types::{GroupId, LAG_MAX, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Heartbeats per session timeout: several may be lost before a node counts as dead.
const HEARTBEATS_PER_SESSION_TIMEOUT: u32 = 10;
/// The longest time between two heartbeats. A long session timeout must not delay the detection of faults.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A node is silent after this time without a heartbeat. That leaves 200 ms to stop its deliveries within 2 s.
const SILENCE_MAX: Duration = Duration::from_millis(1_800);

/// The heartbeat state of this node. Written by the heartbeat task and the peer service; read by delivery, the leader's
/// tasks and the status reports. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Liveness {
    inner: Arc<Mutex<Inner>>,
    changed: watch::Sender<u64>,
    started_at: Instant,
    session_timeout: Duration,
}

#[derive(Default)]
struct Inner {
    /// For each group: the deadline until which this node may deliver messages.
    deliver_until: BTreeMap<GroupId, Instant>,
    /// For each group: when that permission has returned after it had expired.
    resumed_at: BTreeMap<GroupId, Instant>,
    /// For each group: the leader's applied index in its last answer, and when the answered heartbeat was sent.
    leader_index: BTreeMap<GroupId, (u64, Instant)>,
    /// For each group: the lowest of those indexes since this node started.
    index_at_start: BTreeMap<GroupId, u64>,
    /// When the last heartbeat of each node arrived. Used when this node leads a group.
    heartbeats: BTreeMap<NodeId, Instant>,
    /// When this node, as a group's leader, last allowed another node to deliver.
    renewals: BTreeMap<(GroupId, NodeId), Instant>,
    /// See [`Liveness::cut_off`].
    cut_off: BTreeMap<GroupId, CancellationToken>,
}

impl Liveness {
    /// Creates an empty state with the cluster's session timeout.
    pub(crate) fn new(session_timeout: Duration) -> Self {
        Self {
            inner: Arc::default(),
            changed: watch::Sender::new(0),
            started_at: Instant::now(),
            session_timeout,
        }
    }

    /// How long a node may be silent before leaders detach its consumers.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.session_timeout
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.session_timeout / HEARTBEATS_PER_SESSION_TIMEOUT).min(HEARTBEAT_INTERVAL_MAX)
    }

    /// How long a node may be silent before its consumers get no new messages.
    pub(crate) fn silence_max(&self) -> Duration {
        SILENCE_MAX.min(self.session_timeout / 2)
    }

    /// Whether deliveries of the group may be sent now.
    pub(crate) fn may_deliver(&self, group: GroupId) -> bool {
        self.may_deliver_at(group, Instant::now())
    }

    /// Whether deliveries are interrupted, or were a moment ago. Clients that have given up in that time are noticed only now.
    pub(crate) fn is_interrupted(&self, group: GroupId) -> bool {
        !self.may_deliver(group)
            || self
                .inner
                .lock()
                .resumed_at
                .get(&group)
                .is_some_and(|at| at.elapsed() < self.session_timeout / 5)
    }

    /// Whether the current permission to deliver lasts beyond `time`.
    pub(crate) fn may_deliver_at(&self, group: GroupId, time: Instant) -> bool {
        self.inner.lock().deliver_until.get(&group).is_some_and(|until| time < *until)
    }

    /// Returns a token that the next [`Self::revoke`] of the group cancels.
    pub(crate) fn cut_off(&self, group: GroupId) -> CancellationToken {
        self.inner.lock().cut_off.entry(group).or_default().clone()
    }

    /// Ends the permission to deliver, and with it the connections that depend on the node's session.
    pub(crate) fn revoke(&self, group: GroupId) {
        let mut inner = self.inner.lock();
        inner.deliver_until.remove(&group);

        if let Some(token) = inner.cut_off.remove(&group) {
            token.cancel();
        }
    }

    /// Records that this node, as the group's leader, allows `node` to deliver.
    pub(crate) fn record_renewal(&self, group: GroupId, node: NodeId) {
        self.inner.lock().renewals.insert((group, node), Instant::now());
    }

    pub(crate) fn renewed_at(&self, group: GroupId, node: NodeId) -> Option<Instant> {
        self.inner.lock().renewals.get(&(group, node)).copied()
    }

    /// Returns a watch that changes when delivery becomes allowed for a group. The permission expires without a
    /// notification, so call [`Self::may_deliver`] before each write.
    pub(crate) fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Extends the permission to deliver. Call it when the group's leader has answered a heartbeat that was sent at
    /// `sent_at`, or when this node leads the group and a majority acknowledged it at `sent_at`.
    pub(crate) fn record_answer(&self, group: GroupId, sent_at: Instant) {
        let until = sent_at + self.session_timeout / 2;
        let mut inner = self.inner.lock();
        if inner.deliver_until.get(&group).is_some_and(|until| *until <= Instant::now()) {
            inner.resumed_at.insert(group, Instant::now());
        }

        let entry = inner.deliver_until.entry(group).or_insert(sent_at);
        let became_deliverable = *entry <= Instant::now() && until > Instant::now();
        *entry = until.max(*entry);
        drop(inner);
        if became_deliverable {
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Records the applied index that the group's leader reported for a heartbeat that was sent at `sent_at`.
    pub(crate) fn record_leader_index(&self, group: GroupId, index: u64, sent_at: Instant) {
        let mut inner = self.inner.lock();
        inner.leader_index.insert(group, (index, sent_at));

        let at_start = inner.index_at_start.entry(group).or_insert(index);
        *at_start = index.min(*at_start);
    }

    /// The index that a replica must have applied to count as caught up. It may lag by [`LAG_MAX`] entries, but needs the entries that
    /// it has missed while the node was down: one of them may have taken its vote away.
    pub(crate) fn required_index(&self, group: GroupId) -> u64 {
        let at_start = self.inner.lock().index_at_start.get(&group).copied().unwrap_or_default();

        at_start.max(self.leader_index(group).saturating_sub(LAG_MAX))
    }

    /// Returns the applied index that the group's leader last reported, or 0 if it never answered.
    pub(crate) fn leader_index(&self, group: GroupId) -> u64 {
        self.inner.lock().leader_index.get(&group).map_or(0, |(index, _)| *index)
    }

    /// Returns the latest instant at which a replica that has applied the log up to `applied_index` is known to have
    /// been up to date: it has every operation that was confirmed before that instant. Returns `None` if the leader has
    /// applied more, or never answered.
    pub(crate) fn current_as_of(&self, group: GroupId, applied_index: u64) -> Option<Instant> {
        let (index, sent_at) = self.inner.lock().leader_index.get(&group).copied()?;
        (applied_index >= index).then_some(sent_at)
    }

    /// Records the arrival of a heartbeat from `node`.
    pub(crate) fn record_heartbeat(&self, node: NodeId) {
        self.inner.lock().heartbeats.insert(node, Instant::now());
    }

    /// Returns when the last heartbeat of `node` arrived, or `None` if none has arrived since this node started.
    pub(crate) fn last_heartbeat_at(&self, node: NodeId) -> Option<Instant> {
        self.inner.lock().heartbeats.get(&node).copied()
    }

    /// Returns whether the last heartbeat of `node` arrived less than `age` ago.
    pub(crate) fn heard_within(&self, node: NodeId, age: Duration) -> bool {
        self.last_heartbeat_at(node).is_some_and(|at| at.elapsed() < age)
    }

    /// The time since the last heartbeat of `node`, or since this node started.
    pub(crate) fn silence_of(&self, node: NodeId) -> Duration {
        self.last_heartbeat_at(node).unwrap_or(self.started_at).elapsed()
    }

    /// Runs `work`, but drops it if no heartbeat of `node` arrives for a session timeout.
    pub(crate) async fn run_while_heard(&self, node: NodeId, work: impl Future<Output = ()>) {
        let silence = async {
            sleep_until(Instant::now() + self.session_timeout).await;
            while let Some(at) = self.last_heartbeat_at(node).filter(|at| at.elapsed() < self.session_timeout)
            {
                sleep_until(at + self.session_timeout).await;
            }
        };

        tokio::select! {
            biased;
            () = work => {}
            () = silence => {}
        }
    }
}

/// How long ago a majority acknowledged this node as the group's leader. `None` if it does not lead, or was never acknowledged.
pub(crate) fn quorum_age(group: &Group) -> Option<Duration> {
    group.leading_term()?;

    let is_only_voter = group.voting_nodes().len() == 1;
    if is_only_voter { Some(Duration::ZERO) } else { group.quorum_ack_age() }
}

/// Returns whether this node, as the group's leader, may extend other nodes' permission to deliver.
///
/// A leader that is partitioned together with some followers does not notice at once. A new leader may already be
/// counting the session timeout after which it reassigns those nodes' leases. Nodes deliver for half a session timeout
/// after the leader's answer, so the leader's last quorum acknowledgement must be at most half a session timeout old.
pub(crate) fn has_fresh_quorum(group: &Group, session_timeout: Duration) -> bool {
    is_fresh(quorum_age(group), session_timeout)
}

fn is_fresh(quorum_age: Option<Duration>, session_timeout: Duration) -> bool {
    quorum_age.is_some_and(|age| age <= session_timeout / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId::new(7);

    #[tokio::test(start_paused = true)]
    async fn work_ends_a_session_timeout_after_the_last_heartbeat() {
        let liveness = Liveness::new(Duration::from_secs(10));
        let started_at = Instant::now();

        let work = async {
            sleep_until(started_at + Duration::from_secs(7)).await;
            liveness.record_heartbeat(NodeId::new(2));
            std::future::pending().await
        };
        liveness.run_while_heard(NodeId::new(2), work).await;

        assert_eq!(started_at.elapsed().as_secs(), 17);
    }

    #[tokio::test(start_paused = true)]
    async fn delivery_stops_half_a_session_timeout_after_the_last_answered_heartbeat_was_sent() {
        let liveness = Liveness::new(Duration::from_secs(10));
        assert!(!liveness.may_deliver(GROUP));
        let sent = Instant::now();
        tokio::time::advance(Duration::from_secs(2)).await;
        liveness.record_answer(GROUP, sent);
        assert!(liveness.may_deliver(GROUP));
        tokio::time::advance(Duration::from_millis(2_999)).await;
        assert!(liveness.may_deliver(GROUP));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!liveness.may_deliver(GROUP));
    }

    #[tokio::test(start_paused = true)]
    async fn late_answer_does_not_shorten_delivery_permission() {
        let liveness = Liveness::new(Duration::from_secs(10));
        let old = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        liveness.record_answer(GROUP, Instant::now());
        liveness.record_answer(GROUP, old);
        tokio::time::advance(Duration::from_millis(4_500)).await;
        assert!(liveness.may_deliver(GROUP));
    }

    #[tokio::test(start_paused = true)]
    async fn becoming_deliverable_again_notifies_watchers() {
        let liveness = Liveness::new(Duration::from_secs(2));
        let mut changed = liveness.changed();
        liveness.record_answer(GROUP, Instant::now());
        assert!(changed.has_changed().unwrap());
        changed.mark_unchanged();
        liveness.record_answer(GROUP, Instant::now());
        assert!(!changed.has_changed().unwrap());
        tokio::time::advance(Duration::from_secs(3)).await;
        liveness.record_answer(GROUP, Instant::now());
        assert!(changed.has_changed().unwrap());
    }

    #[test]
    fn replica_may_lag_only_behind_entries_since_its_start() {
        let liveness = Liveness::new(Duration::from_secs(10));

        for (reported, required) in [(40, 40), (90, 40), (LAG_MAX + 70, 70)] {
            liveness.record_leader_index(GROUP, reported, Instant::now());
            assert_eq!(liveness.required_index(GROUP), required);
        }
    }

    #[test]
    fn quorum_older_than_half_a_session_timeout_is_not_fresh() {
        let timeout = Duration::from_secs(10);
        assert!(is_fresh(Some(Duration::from_secs(5)), timeout));
        assert!(!is_fresh(Some(Duration::from_millis(5_001)), timeout));
        assert!(!is_fresh(None, timeout));
    }
}
