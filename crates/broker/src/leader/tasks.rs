//! Starts the background tasks of a Raft group when this node becomes its leader, and stops them when the term ends.
//!
//! The main loop fires the state machine's timers, and maintains the group's members and leadership. To *hand over* is to
//! transfer the leadership to another voter. The tasks that read stored messages (backfill, dead letters and rewriting) run
//! next to that loop, and so do the tasks that watch for failing nodes.

use super::block_work::LeaderTerm;
use super::cooldown::Cooldown;
use super::queue_churn::QueueChurn;
use super::{
    Handover, NodeParts, RunLinks, backfill, dead_letters, links, machine_version, membership, node_sessions,
    policies, rewrite, wills,
};
use crate::cluster::leader_clock::SKEW_MAX;
use crate::config::Config;
use crate::data::gateway::Gateway;
use futures::future::{join, join5};
use quorate_consensus::{Group, TickSchedule};
use quorate_machine::{NodeRecord, Op, System, SystemOp};
use quorate_types::{GroupId, simulation};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest pause between two checks of the state machine's timers, so a timer can fire this much later than it is
/// due. There is no pause after a successful tick.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two checks of nodes, membership and leadership. These change only through operators and failures.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for an idle group, of which a node may lead a thousand.
const IDLE_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);

/// When the leader of a group next checks its nodes, membership and leadership.
pub(super) fn next_maintenance(group: &Group, schedule: TickSchedule) -> Instant {
    let is_idle = group.id() != GroupId::SYSTEM && group.leads_idle_group();

    schedule.next(if is_idle { IDLE_MAINTENANCE_INTERVAL } else { MAINTENANCE_INTERVAL })
}

/// Runs the background work of every group that this node leads.
pub(crate) struct LeaderTasks {
    pub(crate) gateway: Gateway,
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) handover: Handover,
    pub(crate) tick_schedule: TickSchedule,
    pub(crate) config: Config,
    pub(crate) run_links: RunLinks,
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
            let term = LeaderTerm {
                gateway: self.gateway.clone(),
                parts: Arc::clone(&self.parts),
                group: group.clone(),
                number,
                messages,
            };
            let background = join5(
                join(self.hand_over_when_unfit(&group), node_sessions::run(&term, self.tick_schedule)),
                join(machine_version::run(&term, self.tick_schedule), backfill::run(&term)),
                join(dead_letters::run(&term), wills::run(&term)),
                join(policies::run(&term), links::run(&term, &self.run_links)),
                join(rewrite::run(&term, &self.config), create_standard_exchanges(&term)),
            );
            // `background` never finishes. It is dropped when `lead` returns at the end of the term.
            tokio::select! {
                biased;
                () = self.lead(&term) => {}
                _ = background => {}
            }
        }
    }

    /// Fires timers and maintains membership and leadership, until the term ends.
    async fn lead(&self, term: &LeaderTerm) {
        let group = &term.group;
        let term_start = Instant::now();
        let mut maintenance_at = next_maintenance(group, self.tick_schedule);
        let mut last_balanced = term_start;
        let mut queue_churn = QueueChurn::new(&self.parts.metrics, group);

        let mut applied = group.applied();
        while !term.has_ended() {
            self.form_cluster(group).await;
            applied.mark_unchanged();
            queue_churn.update();
            let due_in = self.fire_timers(term).await;
            if Instant::now() >= maintenance_at {
                if membership::reconcile(group, &self.gateway, &self.handover).await {
                    self.report_arrival(group);
                }
                if group.id() == GroupId::SYSTEM {
                    self.move_groups(group, term_start).await;
                }
                self.hand_over_if_skewed(group).await;
                self.hand_over_if_draining(group).await;
                self.balance(group, &mut last_balanced).await;
                maintenance_at = next_maintenance(group, self.tick_schedule);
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

    /// Proposes the first entries of a new cluster, which set its version and name its nodes.
    async fn form_cluster(&self, group: &Group) {
        let is_unformed = group.read(|m| m.system().is_some_and(|s| s.nodes().is_empty()));
        if is_unformed && !self.founders.is_empty() {
            let forming = async {
                machine_version::raise_new_cluster(group, &self.gateway, &self.parts.peers, &self.founders)
                    .await?;

                let op = Op::System(SystemOp::FormCluster { nodes: self.founders.clone() });
                self.gateway.propose_as_leader(group.id(), op).await
            };
            if let Err(refusal) = forming.await {
                tracing::debug!(%refusal, "the cluster was not formed: retrying");
            }
        }
    }

    /// Proposes a tick, the operation that makes the state machine handle its timers, if a timer is due. Returns how
    /// long until the next timer: zero if more may be due now, `None` if no timer is set.
    async fn fire_timers(&self, term: &LeaderTerm) -> Option<Duration> {
        let group = &term.group;
        let due = group.read(|machine| machine.next_due())?;
        let timestamp = term.now();
        if due > timestamp {
            return Some(Duration::from_millis(due.get() - timestamp.get()));
        }
        let is_applied = self.gateway.propose_as_leader(group.id(), Op::Tick).await.is_ok();
        Some(if is_applied { Duration::ZERO } else { TIMER_CHECK_INTERVAL })
    }

    /// Hands over if this node's clock is far from the median of the voters' clocks, and another voter is fit to lead.
    async fn hand_over_if_skewed(&self, group: &Group) {
        let me = self.handover.me;
        let voters = group.voting_nodes();
        let is_better = |node| node != me && self.can_lead(group, node);

        if self.parts.leader_clock.skew(&voters, me) > SKEW_MAX && voters.into_iter().any(is_better) {
            simulation::reached("leadership transferred because of clock skew");
            tracing::warn!(group = %group.id(), "this node's clock differs from the others': handing over leadership");
            self.handover.to_matching(group, |voter| is_better(voter.node)).await;
        }
    }

    /// Hands over if this node is draining. A draining node campaigns like any other, so it can win an election.
    async fn hand_over_if_draining(&self, group: &Group) {
        let is_draining = self.parts.serving.is_draining() && !self.parts.serving.is_shutting_down();
        if is_draining && self.handover.state.is_draining(self.handover.me) {
            self.handover.to_any(group).await;
        }
    }
}

/// Gives `/` its standard exchanges, and every virtual host from the data or the backup of release 0.1.0.
async fn create_standard_exchanges(term: &LeaderTerm) {
    let group = term.group.id();
    if group == GroupId::SYSTEM {
        return;
    }
    let is_usable =
        |system: &System| system.vhost_of(group).is_some_and(|view| !system.is_restoring(view.id));

    loop {
        // A restore needs an empty virtual host.
        let system = term.gateway.local_group(GroupId::SYSTEM);
        if system.is_ok_and(|local| local.group.read(|machine| machine.system().is_some_and(is_usable))) {
            let created = term.gateway.create_standard_exchanges(group).await;
            if !created.is_err_and(|refusal| refusal.is_retryable()) {
                return;
            }
        }
        sleep(TIMER_CHECK_INTERVAL).await;
    }
}
