//! Reports whether this node has started and is ready, and collects its statistics, for the health checks, the metrics page
//! and the cluster status. *Group 0* is the Raft group that stores the nodes of the cluster and the placement of all other groups.

use crate::admin::cluster::connections::LocalConnections;
use crate::auth::AccessControl;
use crate::cluster::drain_wait::DrainWait;
use crate::cluster::health::Fault;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::environment::OpenFiles;
use crate::observe::metrics::LinkStats;
use crate::observe::queue_selection::{QueueSelection, SelectedQueues};
use crate::observe::sessions::is_mqtt_session;
use crate::observe::stats::{GroupStats, NodeStats};
use crate::vhost::links::{LinkReport, LinkState};
use parking_lot::Mutex;
use quorate_consensus::{Group, Lag, Members, Registry};
use quorate_machine::{DefinitionFiles, Machine, NodeRecord, System, VhostState};
use quorate_storage::Storage;
use quorate_types::{GroupId, Millis, NodeId, Voter};
use quorate_wire::ServerTls;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Reads this node's health and statistics from its components.
pub(crate) struct NodeStatus {
    /// The ID and the addresses that this node advertises.
    pub(crate) record: NodeRecord,
    pub(crate) gateway: Gateway,
    pub(crate) registry: Registry,
    pub(crate) storage: Storage,
    pub(crate) state: ClusterState,
    pub(crate) started: Instant,
    pub(crate) drain_wait: DrainWait,
    pub(crate) connections: LocalConnections,
    /// The TLS settings of the ports that use TLS.
    pub(crate) tls: Vec<ServerTls>,
    /// Empty if the node has no dashboard.
    pub(crate) dashboard_url: String,
    /// `None` if authentication is off.
    pub(crate) access: Option<AccessControl>,
    pub(crate) open_files: fn() -> OpenFiles,
    pub(crate) has_definitions_file: bool,
    /// Why the first user or the definitions file is not in place yet. `None` once both are.
    pub(crate) provisioning: Mutex<Option<String>>,
}

impl NodeStatus {
    /// This node's ID.
    pub(crate) fn me(&self) -> NodeId {
        self.record.node
    }

    /// The record of any node of the cluster. `None` if the node is unknown.
    pub(crate) fn record_of(&self, node: NodeId) -> Option<NodeRecord> {
        self.state.read(|system| system.node(node).cloned())?
    }

    /// How long this node has belonged to its cluster since the process started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Up to `count_max` of the links that this node runs. Blocked links come first, so that their alert fires.
    pub(crate) fn link_stats(&self, count_max: usize) -> Vec<LinkStats> {
        let mut reports = self.gateway.links().reports();
        reports.sort_by_key(|(_, report)| report.status.state != LinkState::Blocked);

        let stats = reports.into_iter().map(|(vhost, LinkReport { key, status })| LinkStats {
            vhost: vhost.to_string(),
            component: key.kind.component(),
            name: key.name,
            is_blocked: status.state == LinkState::Blocked,
            is_paused: status.state == LinkState::Paused,
            pending: status.pending,
            moved: status.moved,
            discarded: status.discarded,
            failures: status.failures,
        });
        stats.take(count_max).collect()
    }

    /// This node's wall clock.
    pub(crate) fn wall_clock(&self) -> Millis {
        self.gateway.leader_clock().wall()
    }

    /// Why the node refuses its current certificate files, if it does.
    pub(crate) fn certificate_error(&self) -> Option<String> {
        self.tls.iter().find_map(ServerTls::reload_error)
    }

    /// Why the node's definitions file is not in force, if it is not.
    pub(crate) fn definitions_error(&self) -> Option<String> {
        self.read_definitions(DefinitionFiles::problem_of)
    }

    /// The objects that the import of the node's definitions file has skipped, if any.
    pub(crate) fn definitions_differences(&self) -> Option<String> {
        self.read_definitions(DefinitionFiles::differences_of)
    }

    /// The cluster still knows the last file of a node whose settings no longer name one.
    fn read_definitions(&self, read: fn(&DefinitionFiles, NodeId) -> Option<&str>) -> Option<String> {
        let text = self.state.read(|system| read(system.definitions(), self.me()).map(str::to_owned))?;

        text.filter(|_| self.has_definitions_file)
    }

    /// The earliest expiry time of this node's certificates and their CAs. `None` without TLS.
    pub(crate) fn certificate_expires_at_ms(&self) -> Option<u64> {
        let seconds = self.tls.iter().filter_map(ServerTls::expiry).min()?;
        Some(u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000))
    }

    /// Says how many groups are on this node's disk but not running yet. `None` when all have been recovered, or while
    /// their placement is unknown. Groups that must be copied from other nodes do not count.
    pub(crate) fn recovering(&self) -> Option<String> {
        let mut groups = self.storage.groups();
        self.state.read(|system| groups.retain(|group| system.has_replica_on(*group, self.me())))?;
        let diverged = self.registry.diverged().borrow().clone();
        groups.retain(|group| self.registry.group(*group).is_none() && !diverged.contains(group));
        (!groups.is_empty()).then(|| format!("{} groups on the disk are not running yet", groups.len()))
    }

    /// Why this node is not ready to serve. `None` if it is not draining, runs all its groups, votes where it should,
    /// has nearly caught up with the leaders, and both reaches them and is reached. A node without virtual hosts needs only
    /// group 0: it forwards calls to other nodes. A virtual host that has lost its majority does not count.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        if self.gateway.is_draining() {
            let why = if self.gateway.is_shutting_down() { "stopping" } else { "being drained" };
            return Some(format!("the node is {why}"));
        }
        let (groups, me) = (self.registry.groups(), self.me());
        if let Some(group) = self.registry.diverged().borrow().first() {
            return Some(format!("the state of group {group} differs from that of the other replicas"));
        }
        let placed = self.state.read(|s| s.node(me).map(|_| placed_groups(s, me)));
        let Some(placed) = placed.flatten() else {
            return Some("the placement of groups on this node is not known yet".to_owned());
        };

        // Group 0 is not placed, because it runs on every node.
        let expected = placed.len() + 1;
        let running = placed.iter().filter(|id| self.registry.group(**id).is_some()).count() + 1;
        if running < expected {
            return Some(format!("only {running} of {expected} groups are running on this node"));
        }

        let has_old_users = self.access.as_ref().is_some_and(AccessControl::is_outdated);
        let lacks_users = self.access.as_ref().is_some_and(|access| !access.is_ready());
        groups
            .iter()
            .find_map(|group| self.group_unready_reason(group))
            .or_else(|| self.provisioning.lock().clone())
            .or_else(|| has_old_users.then(|| "the node has not loaded the current users yet".to_owned()))
            .or_else(|| lacks_users.then(|| "the first user has not been created yet".to_owned()))
    }

    fn group_unready_reason(&self, group: &Group) -> Option<String> {
        let (id, me, liveness) = (group.id(), self.gateway.me(), self.gateway.liveness());
        let must_vote = self.should_vote(group).unwrap_or(true);
        if !must_vote && id != GroupId::SYSTEM {
            // The replica is being built or removed, and other nodes serve the group.
            return None;
        }
        // Read first, so that the memberships are at least as new.
        let applied = *group.applied().borrow();
        if let Some(reason) =
            membership_unready_reason(id, me, must_vote, &group.members(), &group.applied_members())
        {
            return Some(reason);
        }
        if self.gateway.health().is_stalled(id) {
            return Some(format!("this node makes no progress in group {id}"));
        }
        if !liveness.may_deliver(id) {
            // No other node could serve such a virtual host either, and a load balancer must keep this node for the others.
            let is_vhost_down = id != GroupId::SYSTEM && !self.hears_majority_of(group);

            let silence = || format!("the leader of group {id} does not answer this node");
            return (!is_vhost_down).then(|| self.gateway.dialler().refusal().unwrap_or_else(silence));
        }
        // After a restart with a new address, this node reaches the leader long before the leader reaches this node.
        if !group.is_reached_by_leader(liveness.session_timeout() / 2) {
            let address = &self.record.peer_address;
            return Some(format!("the leader of group {id} does not reach this node at {address}"));
        }

        let lag = liveness.leader_index(id).saturating_sub(applied);
        (applied < liveness.required_index(id))
            .then(|| format!("this node is {lag} entries behind the leader of group {id}"))
    }

    /// Whether this node should vote in a group of which it has a replica. Group 0 has a limited number of voters, and all other nodes
    /// are learners. A node to which a group is moving is a learner too. `None` while the placement is unknown.
    fn should_vote(&self, group: &Group) -> Option<bool> {
        let me = self.me();
        if group.id() != GroupId::SYSTEM {
            return self
                .state
                .read(|system| system.placement(group.id()).is_some_and(|p| p.nodes.contains(&me)));
        }

        let silent_nodes = self.gateway.silent_nodes();
        self.state.read(|system| system.system_voters(&group.voting_nodes(), &silent_nodes).contains(&me))
    }

    /// Answers count as well as heartbeats, because the others may not know this node's new address yet. A node that has returned
    /// with an empty disk is not the voter that the group needs.
    fn hears_majority_of(&self, group: &Group) -> bool {
        let liveness = self.gateway.liveness();
        let voters = group.members().voters;
        let intact = voters
            .iter()
            .filter(|voter| self.record_of(voter.node).is_some_and(|record| record.voter() == **voter));
        let heard = intact.map(|voter| voter.node).filter(|&node| {
            node == self.me()
                || liveness.silence_of(node) < liveness.silence_max()
                || self.gateway.health().report_of(node).is_some()
        });

        2 * heard.count() > voters.len()
    }

    /// The current statistics, with at most `shown_max` topics and as many queues.
    pub(crate) fn stats(&self, shown_max: usize) -> NodeStats {
        let (gateway, pressure) = (&self.gateway, self.gateway.pressure());
        let mut topics_max = shown_max;
        let vhosts = self.vhosts();
        let mut selected = if shown_max > 0 { self.select_queues(shown_max) } else { BTreeMap::new() };

        let mut groups = Vec::new();
        for group in self.registry.groups() {
            let both = group.read(|m| m.vhost().map(|s| (s.stats(topics_max), s.mqtt_stats())));
            let (mut stats, mqtt) = both.unwrap_or_default();
            stats.queues_total =
                stats.queues_total.saturating_sub(usize::try_from(mqtt.sessions).unwrap_or(usize::MAX));
            topics_max -= stats.topics.len();

            let pending = gateway.local_group(group.id()).map(|local| local.forwarder.pending_operations());
            groups.push(GroupStats {
                status: group.status(),
                vhost: vhosts.get(&group.id()).cloned().unwrap_or_default(),
                time_ahead: self.time_ahead(&group),
                pending_operations: pending.unwrap_or(0),
                memory_bytes: pressure.footprint_of(group.id()).bytes(),
                stats,
                mqtt,
                largest_backlog: group
                    .read(|machine| machine.vhost().filter(|_| shown_max > 0)?.largest_backlog()),
                queues: selected.remove(&group.id()).unwrap_or_default(),
            });
        }
        let (pending_bytes, pending_bytes_max) = gateway.pending_bytes();
        let shortage = pressure.own();
        let fault = gateway.health().fault_of(self.me());
        NodeStats {
            cluster: gateway.cluster().to_string(),
            node: self.me().get(),
            machine_version: Machine::VERSION,
            is_ready: self.unready_reason().is_none(),
            definitions_not_applied: self.definitions_error().is_some(),
            started_at: (self.wall_clock().get() / 1_000).saturating_sub(self.uptime().as_secs()),
            memory: pressure.memory(),
            disk_low: shortage.disk,
            memory_high: shortage.memory || !pressure.groups_over_share().is_empty(),
            faults: Fault::ALL.map(|known| (known.code(), fault == Some(known))).into(),
            free_bytes: pressure.free_bytes(),
            journal: self.gateway.journal().stats(),
            pending_bytes,
            pending_bytes_max,
            storage: self.storage.stats(),
            standby_lags: self.standby_lags(),
            groups,
        }
    }

    /// The age of the oldest operation that a standby lacks in a group. `None` if this node does not lead the group, or does not
    /// know the lag.
    pub(crate) fn lag_of(&self, standby: &NodeRecord, group: &Group) -> Option<Duration> {
        match group.lag_of(standby.voter()) {
            Lag::None => Some(Duration::ZERO),
            Lag::Since(written_at) => {
                let now = self.wall_clock().max(group.estimated_time());
                Some(Duration::from_millis(now.get().saturating_sub(written_at.get())))
            }
            Lag::Unknown => None,
        }
    }

    fn standby_lags(&self) -> BTreeMap<NodeId, Option<Duration>> {
        let mut groups = self.registry.groups();
        groups.retain(|group| group.leading_term().is_some());
        // Otherwise a standby would report no lag for itself after its cluster is lost.
        if groups.is_empty() {
            return BTreeMap::new();
        }

        let longest_lag = |standby: &NodeRecord| {
            groups
                .iter()
                .try_fold(Duration::ZERO, |longest, group| Some(longest.max(self.lag_of(standby, group)?)))
        };
        let standbys = self.state.read(System::standbys).unwrap_or_default();
        standbys.iter().map(|standby| (standby.node, longest_lag(standby))).collect()
    }

    pub(crate) fn vhosts_over_share(&self) -> Vec<String> {
        let vhosts = self.vhosts();
        let groups = self.gateway.pressure().groups_over_share();

        let mut names: Vec<String> = groups.iter().filter_map(|group| vhosts.get(group).cloned()).collect();
        names.dedup();
        names
    }

    fn select_queues(&self, named_max: usize) -> BTreeMap<GroupId, SelectedQueues> {
        let mut selection = QueueSelection::new(named_max, self.wall_clock());

        for group in self.registry.groups() {
            group.read(|machine| {
                let queues = machine.vhost().into_iter().flat_map(VhostState::all_queue_stats);
                let queues = queues.filter(|queue| !is_mqtt_session(queue.name.as_str()));
                queues.for_each(|queue| selection.add(group.id(), queue));
            });
        }

        selection.finish()
    }

    /// How far the time of a group's log is ahead of this node's wall clock.
    pub(crate) fn time_ahead(&self, group: &Group) -> Duration {
        let time = group.read(Machine::now);
        Duration::from_millis(time.get().saturating_sub(self.wall_clock().get()))
    }

    /// The names of the virtual hosts, by group.
    fn vhosts(&self) -> BTreeMap<GroupId, String> {
        let names = self.state.read(|system| {
            let all = system.vhosts().into_iter();
            all.map(|vhost| (vhost.group, vhost.name.to_string())).collect()
        });
        names.unwrap_or_default()
    }
}

/// Why the members of group `id` keep the node `me` from being ready, if they do.
fn membership_unready_reason(
    id: GroupId,
    me: Voter,
    must_vote: bool,
    appended: &Members,
    applied: &Members,
) -> Option<String> {
    // Until the previous incarnation of this node is removed from the voters, its vote is missing. Stopping another
    // node because this one is ready could then lose the majority. A membership change takes effect when it is
    // appended (Raft §6) and is complete when it is applied, so check both.
    for members in [appended, applied] {
        if !must_vote && !members.learners.contains(&me) && !members.voters.contains(&me) {
            return Some(format!("this node is not a member of group {id} yet"));
        }
        if must_vote && !members.voters.contains(&me) {
            return Some(format!("this node is not a voter of group {id} yet"));
        }
        if must_vote && members.is_changing {
            return Some(format!("the voters of group {id} are changing"));
        }
        if members.voters.iter().any(|voter| voter.node == me.node && *voter != me) {
            return Some(format!("group {id} still has a previous incarnation of this node as a voter"));
        }
    }
    None
}

/// The groups, without group 0, that are placed on a node.
pub(crate) fn placed_groups(system: &System, node: NodeId) -> Vec<GroupId> {
    let placements = system.groups().into_iter().filter(|placement| placement.nodes.contains(&node));
    placements.map(|placement| placement.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Incarnation;

    const ME: Voter = Voter { node: NodeId::new(1), incarnation: Incarnation::new(7) };

    /// A group whose voters are nodes 2 and 3, and `more`.
    fn voters_with(more: &[Voter]) -> Members {
        let voters = [2, 3].map(Voter::from).into_iter().chain(more.iter().copied());

        Members { voters: voters.collect(), ..Members::default() }
    }

    /// Asserts that the node is not ready if `unready` is either its appended or its applied membership.
    fn assert_unready(unready: &Members, expected: &str) {
        let ready = voters_with(&[ME]);
        assert_eq!(membership_unready_reason(GroupId::SYSTEM, ME, true, &ready, &ready), None);

        for (appended, applied) in [(unready, &ready), (&ready, unready)] {
            let reason = membership_unready_reason(GroupId::SYSTEM, ME, true, appended, applied);
            assert!(reason.as_ref().is_some_and(|reason| reason.contains(expected)), "{reason:?}");
        }
    }

    #[test]
    fn node_is_not_ready_until_its_vote_is_appended_and_applied() {
        assert_unready(&Members { learners: [ME].into(), ..voters_with(&[]) }, "not a voter");
    }

    #[test]
    fn node_is_not_ready_while_the_voters_are_changing() {
        assert_unready(&Members { is_changing: true, ..voters_with(&[ME]) }, "are changing");
    }

    #[test]
    fn node_is_not_ready_while_its_previous_incarnation_is_a_voter() {
        let previous = Voter { incarnation: Incarnation::new(6), ..ME };

        assert_unready(&voters_with(&[ME, previous]), "previous incarnation");
    }
}
