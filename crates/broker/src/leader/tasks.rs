//! Starts the background tasks of a Raft group when this node becomes its leader, and stops them when the term ends.
//!
//! The main loop fires the state machine's timers, ends the sessions of silent nodes, and maintains the group's members
//! and leadership. To *hand over* is to transfer the leadership to another voter. The tasks that read stored messages
//! (backfill, dead letters and rewriting) run next to that loop.

use super::block_work::LeaderTerm;
use super::cooldown::Cooldown;
use super::{Handover, backfill, dead_letters, machine_version, membership, policies, rewrite};
use crate::cluster::leader_clock::SKEW_MAX;
use crate::config::Config;
use crate::data::gateway::Gateway;
use futures::future::join5;
use quorate_consensus::{Group, TickSchedule};
use quorate_machine::{NodeRecord, Op, SessionOp, SystemOp};
use quorate_types::simulation::{self, Fact};
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest pause between two checks of the state machine's timers, so a timer can fire this much later than it is
/// due. There is no pause after a successful tick.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two checks of nodes, membership and leadership. These change only through operators and failures.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two checks for a resource shortage on this node. Equal to the measurement interval.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the background work of every group that this node leads.
pub(crate) struct LeaderTasks {
    pub(crate) gateway: Gateway,
    pub(crate) handover: Handover,
    pub(crate) tick_schedule: TickSchedule,
    pub(crate) config: Config,
    /// The founding nodes of the cluster. Empty on a node that joined later.
    pub(crate) founders: Vec<NodeRecord>,
    /// Limits how often this node hands a group over to its preferred leader.
    pub(crate) handover_cooldown: Cooldown,
    /// Limits how often this node starts to move a group.
    pub(crate) move_cooldown: Cooldown,
}

impl LeaderTasks {
    /// Runs the background work during each term in which this node leads the group. Returns when the group or the node
    /// stops.
    pub(crate) async fn run(self: Arc<Self>, group: Group) {
        let mut leadership = group.leadership();
        loop {
            let number = tokio::select! {
                biased;
                () = self.gateway.stopping().cancelled() => return,
                state = leadership.wait_for(|l| l.is_leader) => match state {
                    Ok(state) => state.term,
                    Err(_) => return,
                },
            };
            let Ok(local_group) = self.gateway.local_group(group.id()) else { return };
            let messages = local_group.delivery.replica();
            let term = LeaderTerm { gateway: self.gateway.clone(), group: group.clone(), number, messages };
            let background = join5(
                self.watch_for_shortage(&group),
                backfill::run(&term),
                dead_letters::run(&term),
                policies::run(&term),
                rewrite::run(&term, &self.config),
            );
            // `background` never finishes. It is dropped when `lead` returns at the end of the term.
            tokio::select! {
                biased;
                () = self.lead(&term) => {}
                _ = background => {}
            }
        }
    }

    /// Hands over leadership when this node has a resource shortage. This runs separately from [`Self::lead`], because
    /// on a slow disk each proposal made there takes seconds.
    async fn watch_for_shortage(&self, group: &Group) {
        loop {
            sleep_until(self.tick_schedule.next(SHORTAGE_CHECK_INTERVAL)).await;
            self.hand_over_on_shortage(group).await;
        }
    }

    /// Fires timers and maintains node sessions, membership and leadership, until the term ends.
    async fn lead(&self, term: &LeaderTerm) {
        let group = &term.group;
        let term_start = Instant::now();
        let next_maintenance = || self.tick_schedule.next(MAINTENANCE_INTERVAL);
        let (mut maintenance_at, mut last_balanced) = (next_maintenance(), term_start);
        let mut without_replica = BTreeMap::new();
        let mut applied = group.applied();
        while !term.has_ended() {
            self.form_cluster(group).await;
            applied.mark_unchanged();
            let due_in = self.fire_timers(term).await;
            if Instant::now() >= maintenance_at {
                without_replica = sessions_without_replica(group, &without_replica);
                self.expire_nodes(group, term_start, &without_replica).await;
                if membership::reconcile(group, &self.gateway, &self.handover).await {
                    self.report_arrival(group);
                }
                if group.id() == GroupId::SYSTEM {
                    self.move_groups(group, term_start).await;
                }
                machine_version::raise(group, &self.gateway).await;
                self.hand_over_if_skewed(group).await;
                self.hand_over_if_draining(group).await;
                self.balance(group, &mut last_balanced).await;
                maintenance_at = next_maintenance();
            }
            // Sleep while idle: a timer becomes due only through the passing of time or a new entry.
            if due_in != Some(Duration::ZERO) {
                let due = due_in.map(|due_in| Instant::now() + due_in.max(TIMER_CHECK_INTERVAL));
                tokio::select! {
                    biased;
                    () = self.gateway.stopping().cancelled() => return,
                    () = sleep_until(due.map_or(maintenance_at, |due| due.min(maintenance_at))) => {}
                    Ok(()) = applied.changed() => sleep(TIMER_CHECK_INTERVAL).await,
                }
            }
        }
    }

    /// Proposes the first entry of a new cluster, which names its nodes.
    async fn form_cluster(&self, group: &Group) {
        let is_unformed = group.read(|m| m.system().is_some_and(|s| s.nodes().is_empty()));
        if is_unformed && !self.founders.is_empty() {
            let op = Op::System(SystemOp::FormCluster { nodes: self.founders.clone() });
            if let Err(refusal) = self.gateway.propose_as_leader(group.id(), op).await {
                tracing::debug!(%refusal, "the cluster was not formed: retrying");
            }
        }
    }

    /// Proposes a tick, the operation that makes the state machine handle its timers, if a timer is due. Returns how
    /// long until the next timer: zero if more may be due now, `None` if no timer is set.
    async fn fire_timers(&self, term: &LeaderTerm) -> Option<Duration> {
        let group = &term.group;
        let (due, now) = group.read(|m| (m.next_due(), m.now()));
        let due = due?;
        let (clock, voters) = (self.gateway.leader_clock(), group.members().voting_nodes());
        let timestamp = clock.timestamp_at_least(group.id(), term.number, &voters, self.handover.me, now);
        if due > timestamp {
            return Some(Duration::from_millis(due.get() - timestamp.get()));
        }
        let is_applied = self.gateway.propose_as_leader(group.id(), Op::Tick).await.is_ok();
        Some(if is_applied { Duration::ZERO } else { TIMER_CHECK_INTERVAL })
    }

    /// Ends the sessions of other nodes that have sent no heartbeat, or have had no replica of the group, for a full
    /// session timeout during this term.
    async fn expire_nodes(&self, group: &Group, term_start: Instant, without_replica: &NoticedAt) {
        let (me, liveness) = (self.handover.me, &self.handover.liveness);
        for session in group.read(|m| m.node_sessions()) {
            let last_heard =
                liveness.last_heartbeat_at(session.node).map_or(term_start, |at| at.max(term_start));
            // A node without a replica no longer gets its permission to deliver renewed, so it expires even if it is
            // alive.
            let noticed_at = without_replica.get(&session.node).copied();
            let last_heard = noticed_at.map_or(last_heard, |noticed_at| noticed_at.min(last_heard));
            let timeout_divisor = if simulation::bug_enabled("expire nodes too early") { 10 } else { 1 };
            if session.node == me || last_heard.elapsed() < liveness.session_timeout() / timeout_divisor {
                continue;
            }
            tracing::info!(group = %group.id(), node = %session.node, "no heartbeat for a session timeout: detaching the node's consumers");
            // The simulator checks expiries against the node's last heartbeat. Skip a node without a replica: it stopped
            // delivering half a timeout after the leader's last answer, even if it still sends heartbeats.
            if noticed_at.is_none() {
                simulation::record(|| Fact::NodeExpiring { by: me, node: session.node });
            }
            let op = Op::Session(SessionOp::ExpireNode { session: session.session });
            if self.gateway.propose_as_leader(group.id(), op).await.is_err() {
                return;
            }
        }
    }

    /// Hands over to the voter with the best clock if this node's clock is far from the median of the voters' clocks.
    async fn hand_over_if_skewed(&self, group: &Group) {
        let (me, voters) = (self.handover.me, group.members().voting_nodes());
        let clock = self.gateway.leader_clock();
        if clock.skew(&voters, me) > SKEW_MAX
            && let Some(better) = clock.voter_with_better_clock(&voters, me)
        {
            simulation::reached("leadership transferred because of clock skew");
            tracing::warn!(group = %group.id(), %better, "this node's clock differs from the others': handing over leadership");
            self.handover.to_matching(group, |voter| voter.node == better).await;
        }
    }

    /// Hands over if this node is draining. A draining node campaigns like any other, so it can win an election.
    async fn hand_over_if_draining(&self, group: &Group) {
        let is_draining = self.gateway.is_draining() && !self.gateway.is_shutting_down();
        if is_draining && self.handover.state.is_draining(self.handover.me) {
            self.handover.to_any(group).await;
        }
    }
}

/// For each node, the time when the leader first saw it without a replica.
type NoticedAt = BTreeMap<NodeId, Instant>;

/// Returns the nodes that have a session with the group but are not its members. `previous` is the last result.
fn sessions_without_replica(group: &Group, previous: &NoticedAt) -> NoticedAt {
    let members = group.members();
    let is_member = |node: &NodeId| members.voters.iter().chain(&members.learners).any(|m| m.node == *node);
    let sessions = group.read(|m| m.node_sessions());
    let nodes = sessions.iter().map(|session| session.node).filter(|node| !is_member(node));
    nodes.map(|node| (node, previous.get(&node).copied().unwrap_or_else(Instant::now))).collect()
}
