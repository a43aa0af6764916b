//! The background tasks of a group's leader.

use super::backfill::Backfill;
use super::block_work::{self, Term};
use super::compaction::Compaction;
use super::merging::BlockMerger;
use super::placement::SessionsWithoutReplica;
use super::sparse_compaction::SparseCompaction;
use super::{Balancer, GroupMover, Handover, machine_version, membership};
use crate::cluster::leader_clock::{LeaderClock, SKEW_MAX};
use crate::data::delivery::MessageSource;
use crate::data::gateway::Gateway;
use quorate_consensus::{Group, TickSchedule};
use quorate_machine::{NodeRecord, Op};
use quorate_types::GroupId;
use quorate_types::simulation::{self, Fact};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Minimum time between two checks of the state machine's timers. Timers fire at most this late.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two checks of nodes, membership and leadership. These change only through operators and failures.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two checks for a resource shortage on this node. Equal to the measurement interval.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the background work of every group that this node leads.
pub(crate) struct LeaderTasks {
    pub(crate) gateway: Gateway,
    pub(crate) leader_clock: LeaderClock,
    pub(crate) handover: Handover,
    pub(crate) balancer: Balancer,
    pub(crate) mover: GroupMover,
    pub(crate) tick_schedule: TickSchedule,
    pub(crate) options: LeaderOptions,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

/// Settings of the background work.
pub(crate) struct LeaderOptions {
    /// The founding nodes of the cluster. Empty on a node that joined later.
    pub(crate) founders: Vec<NodeRecord>,
    /// [`crate::Config::compaction_bytes_min`].
    pub(crate) compaction_bytes_min: u64,
    /// [`crate::Config::compaction_interval`].
    pub(crate) compaction_interval: Duration,
    /// [`quorate_consensus::ConsensusOptions::merge_entries_min`].
    pub(crate) merge_entries_min: u64,
}

impl LeaderTasks {
    /// Runs the background work during each term in which this node leads the group. Returns when the group or the node
    /// stops.
    pub(crate) async fn run(self: Arc<Self>, group: Group) {
        let mut leadership = group.leadership();
        loop {
            let number = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                state = leadership.wait_for(|l| l.is_leader) => match state {
                    Ok(state) => state.term,
                    Err(_) => return,
                },
            };
            let term = Term { group: group.clone(), number, stop: self.stop.clone() };
            let Ok(local_group) = self.gateway.local_group(group.id()) else { return };
            let messages: Arc<dyn MessageSource> = local_group.delivery.replica();
            let backfill = Backfill::new(&group, Arc::clone(&messages));
            let (clock, bytes_min) = (self.leader_clock.clone(), self.options.compaction_bytes_min);
            let compaction = Compaction::new(&group, Arc::clone(&messages), clock, bytes_min);
            let sparse = SparseCompaction::new(
                &group,
                Arc::clone(&messages),
                self.options.compaction_interval,
                bytes_min,
            );
            let merging = BlockMerger::new(&group, messages, self.options.merge_entries_min);
            // Only `lead` returns, when the term ends. That drops the others.
            tokio::select! {
                biased;
                () = self.lead(&term) => {}
                () = self.watch_for_shortage(&term.group) => {}
                () = block_work::run(backfill, &self.gateway, &term) => {}
                () = block_work::run(compaction, &self.gateway, &term) => {}
                () = block_work::run(sparse, &self.gateway, &term) => {}
                () = block_work::run(merging, &self.gateway, &term) => {}
            }
        }
    }

    /// Hands over leadership when this node has a resource shortage. This runs separately from [`Self::lead`], because
    /// on a slow disk each proposal made there takes seconds.
    async fn watch_for_shortage(&self, group: &Group) {
        loop {
            sleep_until(self.tick_schedule.next(SHORTAGE_CHECK_INTERVAL)).await;
            self.balancer.hand_over_on_shortage(group).await;
        }
    }

    /// Fires timers and maintains node sessions, membership and leadership, until the term ends.
    async fn lead(&self, term: &Term) {
        let group = &term.group;
        let term_start = Instant::now();
        let next_maintenance = || self.tick_schedule.next(MAINTENANCE_INTERVAL);
        let (mut maintenance_at, mut last_balanced) = (next_maintenance(), term_start);
        let mut without_replica = SessionsWithoutReplica::default();
        let mut applied = group.applied();
        while !term.has_ended() {
            self.form_cluster(group).await;
            applied.mark_unchanged();
            let due_in = self.fire_timers(term).await;
            if Instant::now() >= maintenance_at {
                without_replica.update(group);
                self.expire_nodes(group, term_start, &without_replica).await;
                self.reconcile_members(group).await;
                if group.id() == GroupId::SYSTEM {
                    self.mover.run_once(group, term_start).await;
                }
                machine_version::raise(group, &self.gateway, &self.handover.liveness).await;
                self.hand_over_if_skewed(group).await;
                self.hand_over_if_draining(group).await;
                self.balancer.balance(group, &mut last_balanced).await;
                maintenance_at = next_maintenance();
            }
            // Sleep while idle: a timer becomes due only through the passing of time or a new entry.
            if due_in != Some(Duration::ZERO) {
                let due = due_in.map(|due_in| Instant::now() + due_in.max(TIMER_CHECK_INTERVAL));
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => return,
                    () = sleep_until(due.map_or(maintenance_at, |due| due.min(maintenance_at))) => {}
                    Ok(()) = applied.changed() => sleep(TIMER_CHECK_INTERVAL).await,
                }
            }
        }
    }

    /// Proposes the first entry of a new cluster, which names its nodes.
    async fn form_cluster(&self, group: &Group) {
        let is_unformed = group.read(|m| m.system().is_some_and(|s| s.nodes().is_empty()));
        if is_unformed && !self.options.founders.is_empty() {
            let op = Op::FormCluster { nodes: self.options.founders.clone() };
            if let Err(refusal) = self.gateway.propose_as_leader(group.id(), op).await {
                tracing::debug!(%refusal, "the cluster was not formed: retrying");
            }
        }
    }

    /// Proposes a tick, the operation that makes the state machine handle its timers, if a timer is due. Returns how
    /// long until the next timer: zero if more may be due now, `None` if no timer is set.
    async fn fire_timers(&self, term: &Term) -> Option<Duration> {
        let group = &term.group;
        let (due, now) = group.read(|m| (m.next_due(), m.now()));
        let due = due?;
        let voters = group.members().voting_nodes();
        let timestamp =
            self.leader_clock.timestamp_at_least(group.id(), term.number, &voters, self.handover.me, now);
        if due > timestamp {
            return Some(Duration::from_millis(due.get() - timestamp.get()));
        }
        let is_applied = self.gateway.propose_as_leader(group.id(), Op::Tick).await.is_ok();
        Some(if is_applied { Duration::ZERO } else { TIMER_CHECK_INTERVAL })
    }

    /// Ends the sessions of nodes that have sent no heartbeat for a full session timeout during this term.
    async fn expire_nodes(
        &self,
        group: &Group,
        term_start: Instant,
        without_replica: &SessionsWithoutReplica,
    ) {
        let (me, liveness) = (self.handover.me, &self.handover.liveness);
        for session in group.read(|m| m.node_sessions()) {
            let last_heard =
                liveness.last_heartbeat_at(session.node).map_or(term_start, |at| at.max(term_start));
            // A node without a replica no longer gets its permission to deliver renewed, so it expires even if it is
            // alive.
            let last_heard = without_replica
                .noticed_at(session.node)
                .map_or(last_heard, |noticed_at| noticed_at.min(last_heard));
            let timeout_divisor = if simulation::bug_enabled("expire nodes too early") { 10 } else { 1 };
            if session.node == me || last_heard.elapsed() < liveness.session_timeout() / timeout_divisor {
                continue;
            }
            tracing::info!(group = %group.id(), node = %session.node, "no heartbeat for a session timeout: detaching the node's consumers");
            // A node without a replica stopped delivering half a timeout after the leader's last answer, not after its own heartbeat.
            if without_replica.noticed_at(session.node).is_none() {
                simulation::record(|| Fact::NodeExpiring { by: me, node: session.node });
            }
            let op = Op::ExpireNode { session: session.session };
            if self.gateway.propose_as_leader(group.id(), op).await.is_err() {
                return;
            }
        }
    }

    /// Makes one change towards the desired membership. If none is needed, reports a finished move to group 0.
    async fn reconcile_members(&self, group: &Group) {
        if membership::reconcile(group, &self.gateway, &self.handover).await {
            self.mover.report_arrival(group);
        }
    }

    /// Hands over to the voter with the best clock if this node's clock is far from the median of the voters' clocks.
    async fn hand_over_if_skewed(&self, group: &Group) {
        let (me, voters) = (self.handover.me, group.members().voting_nodes());
        if self.leader_clock.skew(&voters, me) <= SKEW_MAX {
            return;
        }
        if let Some(better) = self.leader_clock.voter_with_better_clock(&voters, me) {
            simulation::reached("leadership transferred because of clock skew");
            tracing::warn!(group = %group.id(), %better, "this node's clock differs from the others': handing over leadership");
            self.handover.to_matching(group, |voter| voter.node == better).await;
        }
    }

    /// Hands over if this node is draining. A draining node can still be elected when no other node is eligible.
    async fn hand_over_if_draining(&self, group: &Group) {
        let is_draining = self.gateway.is_draining() && !self.gateway.is_shutting_down();
        if is_draining && self.handover.state.is_draining(self.handover.me) {
            self.handover.to_any(group).await;
        }
    }
}
