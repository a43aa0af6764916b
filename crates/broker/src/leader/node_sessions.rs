//! Suspends and ends the sessions of failed nodes.
//!
//! A node that is silent, or cannot serve the group, first gets no new messages. Its session ends a session timeout after its
//! last renewal. If its process has ended, the clients that cannot return are removed at once.

use super::block_work::LeaderTerm;
use super::tasks::next_maintenance;
use quorate_consensus::TickSchedule;
use quorate_machine::{Machine, NodeFailure, NodeSession, SessionOp};
use quorate_types::simulation::{self, Fact};
use quorate_types::{NodeId, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often the leader looks whether the exit of a node is confirmed.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

struct SessionWatch<'a> {
    term: &'a LeaderTerm,
    /// When this leader first saw each open session. An earlier leader may have renewed it until then.
    first_seen: BTreeMap<SessionId, Instant>,
    /// The end of the log at the start of the term.
    inherited_index: u64,
    /// Whether the virtual host has a consumer or an exclusive queue. Otherwise no client waits for a node to be suspended.
    has_clients: bool,
}

/// Runs until it is dropped at the end of the term.
pub(super) async fn run(term: &LeaderTerm, schedule: TickSchedule) {
    let LeaderTerm { gateway, group, .. } = term;
    let mut watch = SessionWatch {
        term,
        first_seen: BTreeMap::new(),
        has_clients: false,
        inherited_index: group.status().last_index.unwrap_or_default(),
    };
    let mut news = term.parts.health.news();
    let mut applied = group.applied();

    loop {
        let sessions = group.read(Machine::node_sessions);
        watch.has_clients = group.read(|machine| {
            machine.vhost().is_some_and(|vhost| vhost.has_consumers() || vhost.has_owned_queues())
        });
        watch.first_seen.retain(|id, _| sessions.iter().any(|open| open.session == *id));
        let mut check_at = next_maintenance(group, schedule);

        for session in sessions {
            let first_seen = *watch.first_seen.entry(session.session).or_insert_with(Instant::now);
            if let Some(op) = watch.next_step(session, first_seen) {
                // The next check repeats a proposal that has failed.
                drop(gateway.propose_as_leader(group.id(), op.into()).await);
            }
            check_at = watch.next_check(session, first_seen).map_or(check_at, |at| at.min(check_at));
        }

        // The first client of an idle group ends the long pause.
        tokio::select! {
            biased;
            _ = timeout_at(check_at, news.changed()) => {}
            Ok(()) = applied.changed(), if group.leads_idle_group() => tokio::time::sleep(EXIT_CHECK_INTERVAL).await,
        }
    }
}

impl SessionWatch<'_> {
    fn next_step(&self, open: NodeSession, first_seen: Instant) -> Option<SessionOp> {
        let NodeSession { session, node, .. } = open;
        let me = self.term.gateway.me().node;
        let group = self.term.group.id();

        let timeout_divisor = if simulation::bug_enabled("expire nodes too early") { 10 } else { 1 };
        if node != me
            && self.renewed_at(node, first_seen).elapsed()
                >= self.term.parts.liveness.session_timeout() / timeout_divisor
        {
            tracing::info!(%group, %node, "no heartbeat for a session timeout: detaching the node's consumers");
            simulation::record(|| Fact::NodeExpiring { by: me, group, node });
            return Some(SessionOp::ExpireNode { session });
        }

        // The node was thought to have exited, and it needs a new session.
        if node == me && open.has_exited() {
            return Some(SessionOp::ExpireNode { session });
        }
        if (!self.has_clients && open.failure.is_none()) || open.has_exited() {
            return None;
        }

        let failure = if node == me { None } else { self.failure_of(open, first_seen) };
        (failure != open.failure).then(|| {
            tracing::info!(%group, %node, ?failure, "a node's consumers are suspended or resumed");
            SessionOp::SetNodeFailure { session, failure }
        })
    }

    fn failure_of(&self, open: NodeSession, first_seen: Instant) -> Option<NodeFailure> {
        let health = &self.term.parts.health;
        let NodeSession { node, failure, .. } = open;

        let has_not_recovered = failure.is_some() && self.renewed_at(node, first_seen) == first_seen;
        let has_failed = has_not_recovered
            || health.exited_at(node).is_some()
            || self.silent_at(node, first_seen) <= Instant::now();
        if !has_failed || simulation::bug_enabled("a failed node gets new messages") {
            return None;
        }

        Some(NodeFailure {
            last_index: failure.map_or_else(|| self.last_index_of(node), |failure| failure.last_index),
            has_exited: health.is_exit_confirmed(node, &self.term.group.voting_nodes())
                && !simulation::bug_enabled("an exited node keeps its clients"),
        })
    }

    fn next_check(&self, open: NodeSession, first_seen: Instant) -> Option<Instant> {
        if !self.has_clients {
            return None;
        }

        let now = Instant::now();
        if !open.has_exited() && self.term.parts.health.exited_at(open.node).is_some() {
            return Some(now + EXIT_CHECK_INTERVAL);
        }

        Some(self.silent_at(open.node, first_seen)).filter(|at| *at > now)
    }

    fn renewed_at(&self, node: NodeId, first_seen: Instant) -> Instant {
        self.term
            .parts
            .liveness
            .renewed_at(self.term.group.id(), node)
            .map_or(first_seen, |at| at.max(first_seen))
    }

    /// A new leader has renewed no session yet, but knows how long the old leader has sent no heartbeat at all.
    fn silent_at(&self, node: NodeId, first_seen: Instant) -> Instant {
        let liveness = &self.term.parts.liveness;
        let renewed_at = self.renewed_at(node, first_seen);

        liveness.last_heartbeat_at(node).map_or(renewed_at, |at| at.min(renewed_at)) + liveness.silence_max()
    }

    fn last_index_of(&self, node: NodeId) -> u64 {
        let matched = self.term.group.status().matched;
        matched
            .iter()
            .filter(|(voter, _)| voter.node == node)
            .find_map(|(_, index)| *index)
            .unwrap_or(self.inherited_index)
    }
}
