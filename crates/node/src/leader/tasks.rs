//! The background tasks of a group's leader.

use super::backfill::Backfill;
use super::block_work::{self, Term};
use super::compaction::Compaction;
use super::merging::Merging;
use super::placement::SessionsWithoutReplica;
use super::sparse_compaction::SparseCompaction;
use super::{Balancer, GroupMover, Handover, machine_version, membership};
use crate::cluster::leader_clock::{LeaderClock, SKEW_MAX};
use crate::data::delivery::Messages;
use crate::data::gateway::Gateway;
use quorate_consensus::{Group, Pulse};
use quorate_machine::{NodeRecord, Op};
use quorate_types::GroupId;
use quorate_types::probe::{self, Fact};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Shortest time between two looks at the timers of the state machine. Timers fire at most this late.
const TIMERS_EVERY: Duration = Duration::from_millis(50);
/// Time between two looks at nodes, members and leadership. These change only through operators and failures.
const UPKEEP_EVERY: Duration = Duration::from_millis(500);
/// Time between two looks at what this node is short of. Nodes measure that as often.
const SHORTAGE_EVERY: Duration = Duration::from_secs(1);

/// Runs the background work of every group that this node leads.
pub(crate) struct LeaderTasks {
    pub(crate) gateway: Gateway,
    pub(crate) leader_clock: LeaderClock,
    pub(crate) handover: Handover,
    pub(crate) balancer: Balancer,
    pub(crate) mover: GroupMover,
    pub(crate) pulse: Pulse,
    pub(crate) options: LeaderOptions,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

/// Settings of the background work.
pub(crate) struct LeaderOptions {
    /// The nodes with which the cluster forms. Empty on a node that joined later.
    pub(crate) first_nodes: Vec<NodeRecord>,
    /// [`crate::Config::compaction_bytes_min`].
    pub(crate) compaction_bytes_min: u64,
    /// [`crate::Config::compaction_interval`].
    pub(crate) compaction_interval: Duration,
    /// [`quorate_consensus::ConsensusOptions::gather_entries_min`].
    pub(crate) merge_entries_min: u64,
}

impl LeaderTasks {
    /// Works during each term in which this node leads the group. Returns when the group or the node stops.
    pub(crate) async fn run(self: Arc<Self>, group: Group) {
        let mut leadership = group.leadership();
        loop {
            let number = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                led = leadership.wait_for(|l| l.me) => match led {
                    Ok(led) => led.term,
                    Err(_) => return,
                },
            };
            let term = Term { group: group.clone(), number, stop: self.stop.clone() };
            let Ok(running) = self.gateway.running(group.id()) else { return };
            let messages: Arc<dyn Messages> = running.delivery.replica();
            let backfill = Backfill::new(&group, Arc::clone(&messages));
            let (clock, bytes_min) = (self.leader_clock.clone(), self.options.compaction_bytes_min);
            let compaction = Compaction::new(&group, Arc::clone(&messages), clock, bytes_min);
            let sparse = SparseCompaction::new(
                &group,
                Arc::clone(&messages),
                self.options.compaction_interval,
                bytes_min,
            );
            let merging = Merging::new(&group, messages, self.options.merge_entries_min);
            // Only `lead` returns, when the term ends. That drops the others.
            tokio::select! {
                biased;
                () = self.lead(&term) => {}
                () = self.hand_over_when_short(&term.group) => {}
                () = block_work::run(backfill, &self.gateway, &term) => {}
                () = block_work::run(compaction, &self.gateway, &term) => {}
                () = block_work::run(sparse, &self.gateway, &term) => {}
                () = block_work::run(merging, &self.gateway, &term) => {}
            }
        }
    }

    /// Hands over when this node is short of something. It waits for nothing else that the leader does: if this node's disk is slow,
    /// each of the leader's own proposals takes seconds.
    async fn hand_over_when_short(&self, group: &Group) {
        loop {
            sleep_until(self.pulse.next(SHORTAGE_EVERY)).await;
            self.balancer.relieve(group).await;
        }
    }

    /// Fires timers, and looks after nodes, members and leadership, until the term ends.
    async fn lead(&self, term: &Term) {
        let group = &term.group;
        let since = Instant::now();
        let next_upkeep = || self.pulse.next(UPKEEP_EVERY);
        let (mut upkeep_at, mut offered) = (next_upkeep(), since);
        let mut without_replica = SessionsWithoutReplica::default();
        let mut applied = group.applied();
        while !term.is_over() {
            self.form_cluster(group).await;
            applied.mark_unchanged();
            let due_in = self.fire_timers(term).await;
            if Instant::now() >= upkeep_at {
                without_replica.update(group);
                self.expire_nodes(group, since, &without_replica).await;
                self.correct_members(group).await;
                if group.id() == GroupId::SYSTEM {
                    self.mover.run_once(group, since).await;
                }
                machine_version::raise(group, &self.gateway, &self.handover.liveness).await;
                self.hand_over_if_skewed(group).await;
                self.hand_over_if_draining(group).await;
                self.balancer.balance(group, &mut offered).await;
                upkeep_at = next_upkeep();
            }
            // An idle leader sleeps: only time and new entries make anything due.
            if due_in != Some(Duration::ZERO) {
                let due = due_in.map(|due_in| Instant::now() + due_in.max(TIMERS_EVERY));
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => return,
                    () = sleep_until(due.map_or(upkeep_at, |due| due.min(upkeep_at))) => {}
                    Ok(()) = applied.changed() => sleep(TIMERS_EVERY).await,
                }
            }
        }
    }

    /// Proposes the first entry of a new cluster, which names its nodes.
    async fn form_cluster(&self, group: &Group) {
        let unformed = group.read(|m| m.system().is_some_and(|s| s.nodes().is_empty()));
        if unformed && !self.options.first_nodes.is_empty() {
            let op = Op::FormCluster { nodes: self.options.first_nodes.clone() };
            if let Err(refusal) = self.gateway.propose_as_leader(group.id(), op).await {
                tracing::debug!(%refusal, "the cluster was not formed: retrying");
            }
        }
    }

    /// Proposes a tick if a timer of the state machine is due. Returns how long until the next one: zero if more may be due now,
    /// `None` if no timer is set.
    async fn fire_timers(&self, term: &Term) -> Option<Duration> {
        let group = &term.group;
        let (due, now) = group.read(|m| (m.next_due(), m.now()));
        let due = due?;
        let voters = group.members().voting_nodes();
        let stamp = self.leader_clock.stamp_after(group.id(), term.number, &voters, self.handover.me, now);
        if due > stamp {
            return Some(Duration::from_millis(due.get() - stamp.get()));
        }
        let done = self.gateway.propose_as_leader(group.id(), Op::Tick).await.is_ok();
        Some(if done { Duration::ZERO } else { TIMERS_EVERY })
    }

    /// Ends the sessions of nodes that sent no heartbeat for a whole session timeout of this leadership.
    async fn expire_nodes(&self, group: &Group, since: Instant, without_replica: &SessionsWithoutReplica) {
        let (me, liveness) = (self.handover.me, &self.handover.liveness);
        for session in group.read(|m| m.node_sessions()) {
            let heard = liveness.heard(session.node).map_or(since, |at| at.max(since));
            // A node without a replica is not told any more that it may deliver, even if it is alive.
            let heard = without_replica.since(session.node).map_or(heard, |since| since.min(heard));
            let hasty = if probe::planted("expire nodes too early") { 10 } else { 1 };
            if session.node == me || heard.elapsed() < liveness.session_timeout() / hasty {
                continue;
            }
            tracing::info!(group = %group.id(), node = %session.node, "no heartbeat for a session timeout: detaching the node's consumers");
            // A node without a replica stopped delivering half a timeout after the leader's last answer, not after its own heartbeat.
            if without_replica.since(session.node).is_none() {
                probe::tell(|| Fact::Expires { by: me, node: session.node });
            }
            let op = Op::ExpireNode { session: session.session };
            if self.gateway.propose_as_leader(group.id(), op).await.is_err() {
                return;
            }
        }
    }

    /// Makes one change towards the members that group 0 asks for. If no change is left, reports the end of a move.
    async fn correct_members(&self, group: &Group) {
        if membership::correct(group, &self.gateway, &self.handover).await {
            self.mover.report_arrival(group);
        }
    }

    /// Hands over to the voter with the best clock if this node's clock is far from the median (DESIGN §6.3).
    async fn hand_over_if_skewed(&self, group: &Group) {
        let (me, voters) = (self.handover.me, group.members().voting_nodes());
        if self.leader_clock.skew(&voters, me) <= SKEW_MAX {
            return;
        }
        if let Some(better) = self.leader_clock.better(&voters, me) {
            probe::sometimes("handed over for a wrong clock");
            tracing::warn!(group = %group.id(), %better, "this node's clock differs from the others': handing over leadership");
            self.handover.to(group, |voter| voter.node == better).await;
        }
    }

    /// A node that is being drained may still be elected if no other node could be. It hands over as soon as one can.
    async fn hand_over_if_draining(&self, group: &Group) {
        let drains = self.gateway.is_draining() && !self.gateway.is_ending();
        if drains && self.handover.state.is_draining(self.handover.me) {
            self.handover.to_any(group).await;
        }
    }
}
