//! The health and the statistics of this node.

use crate::cluster::drain_wait::DrainWait;
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::data::pressure::Pressure;
use crate::observe::stats::{GroupStats, NodeStats};
use quorate_consensus::{Group, Pulse, Registry};
use quorate_machine::{Machine, System};
use quorate_storage::Storage;
use quorate_types::{GroupId, Millis, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A node whose replica is more entries behind its leader is not ready. An operator stops the next node when this one is ready, and
/// the cluster would wait for it.
const READY_LAG_MAX: u64 = 1_000;

/// Reads what this node knows about itself. Changes nothing. Clone handle.
#[derive(Clone)]
pub(crate) struct NodeStatus(Arc<Sources>);

/// Where the answers come from.
pub(crate) struct Sources {
    pub(crate) gateway: Gateway,
    pub(crate) registry: Registry,
    pub(crate) storage: Storage,
    pub(crate) state: ClusterState,
    pub(crate) leader_clock: LeaderClock,
    pub(crate) pressure: Pressure,
    pub(crate) started: Instant,
    pub(crate) drain_wait: DrainWait,
}

impl NodeStatus {
    pub(crate) fn new(sources: Sources) -> Self {
        Self(Arc::new(sources))
    }

    /// How long this node has belonged to its cluster since the process started.
    pub(crate) fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// This node's wall clock.
    pub(crate) fn wall_clock(&self) -> Millis {
        self.0.leader_clock.wall()
    }

    pub(crate) fn pressure(&self) -> &Pressure {
        &self.0.pressure
    }

    pub(crate) fn drain_wait(&self) -> &DrainWait {
        &self.0.drain_wait
    }

    /// The replicas that run here.
    pub(crate) fn groups(&self) -> Vec<Group> {
        self.0.registry.groups()
    }

    /// The common moments of this node's periodic work.
    pub(crate) fn pulse(&self) -> Pulse {
        self.0.registry.pulse()
    }

    /// Which of this node's groups are on its disk but do not run yet. `None` when all have been recovered. Groups that have to be
    /// copied from other nodes do not count.
    pub(crate) fn recovering(&self) -> Option<String> {
        let Sources { storage, state, registry, .. } = &*self.0;
        let mut groups = storage.groups();
        let me = self.me();
        state.read(|system| groups.retain(|group| system.is_on(*group, me)))?;
        groups.retain(|group| registry.group(*group).is_none());
        (!groups.is_empty()).then(|| format!("{} groups that are on the disk do not run yet", groups.len()))
    }

    /// Why this node is not ready to serve. `None` when it votes in all its groups, has nearly caught up with their leaders, and has
    /// heard from them recently. A node without groups is ready: it forwards calls to other nodes.
    pub(crate) fn unready(&self) -> Option<String> {
        let Sources { gateway, state, .. } = &*self.0;
        if gateway.is_draining() {
            let why = if gateway.is_ending() { "stopping" } else { "being drained" };
            return Some(format!("the node is {why}"));
        }
        let (groups, me) = (self.groups(), self.me());
        let placed = state.read(|s| {
            s.node(me)?;
            Some(placed_on(s, me))
        });
        match placed.flatten() {
            None => return Some("group 0 does not say yet which groups run here".to_owned()),
            Some(placed) if groups.len() <= placed => {
                return Some(format!("{} of {} groups run here so far", groups.len(), placed + 1));
            }
            Some(_) => {}
        }
        groups.iter().find_map(|group| self.unready_in(group))
    }

    fn unready_in(&self, group: &Group) -> Option<String> {
        let Sources { gateway, state, .. } = &*self.0;
        let (id, me, liveness) = (group.id(), gateway.me(), gateway.liveness());
        let votes = state.read(|system| should_vote(system, group, me.node)).unwrap_or(true);
        if !votes && id != GroupId::SYSTEM {
            // The replica is being built or removed, and other nodes serve the group.
            return None;
        }
        // Until the former incarnation of this node has left the voters, its place in the majority is empty: stopping another node
        // because this one is ready could cost the majority. A change of members counts from its append (Raft §6) and ends when it
        // is applied, so both are checked.
        for members in [group.members(), group.applied_members()] {
            if !votes && !members.learners.contains(&me) && !members.voters.contains(&me) {
                return Some(format!("this node has no part in group {id} yet"));
            }
            if votes && !members.voters.contains(&me) {
                return Some(format!("this node is not a voter of group {id} yet"));
            }
            if votes && members.changing {
                return Some(format!("the voters of group {id} are changing"));
            }
            if members.voters.iter().any(|voter| voter.node == me.node && *voter != me) {
                return Some(format!("group {id} still counts a former life of this node"));
            }
        }
        if !liveness.may_deliver(id) {
            return Some(format!("the leader of group {id} does not answer this node"));
        }
        let lag = liveness.leader_index(id).saturating_sub(*group.applied().borrow());
        (lag > READY_LAG_MAX).then(|| format!("this node is {lag} entries of group {id} behind its leader"))
    }

    /// Entries of the log that are damaged on this disk and not repaired yet.
    pub(crate) fn damaged_entries(&self) -> u64 {
        self.0.storage.damaged().len() as u64
    }

    /// The statistics of this moment, with at most `shown_max` topics and as many subscriptions.
    pub(crate) fn stats(&self, shown_max: usize) -> NodeStats {
        let Sources { gateway, storage, pressure, .. } = &*self.0;
        let (mut topics_max, mut subscriptions_max) = (shown_max, shown_max);
        let namespaces = self.namespaces();
        let mut groups = Vec::new();
        for group in self.groups() {
            let shard = group.read(|m| m.shard().map(|s| s.figures(topics_max, subscriptions_max)));
            let shard = shard.unwrap_or_default();
            topics_max -= shard.topics.len();
            subscriptions_max -= shard.subscriptions.len();
            let running = gateway.running(group.id());
            groups.push(GroupStats {
                status: group.status(),
                namespace: namespaces.get(&group.id()).cloned().unwrap_or_default(),
                time_ahead: self.time_ahead(&group),
                unanswered: running.map_or(0, |running| running.forwarder.unanswered()),
                shard,
            });
        }
        let (unanswered_bytes, unanswered_bytes_max) = gateway.unanswered_bytes();
        let short = pressure.own();
        NodeStats {
            cluster: gateway.cluster().to_string(),
            node: self.me().get(),
            machine_version: Machine::VERSION,
            ready: self.unready().is_none(),
            started_at: (self.wall_clock().get() / 1_000).saturating_sub(self.uptime().as_secs()),
            memory: pressure.memory(),
            disk_low: short.disk,
            memory_high: short.memory,
            free_bytes: pressure.free_bytes(),
            counted: gateway.metrics().counted(),
            unanswered_bytes,
            unanswered_bytes_max,
            storage: storage.stats(),
            groups,
        }
    }

    /// How far the time of a group's log is ahead of this node's wall clock.
    pub(crate) fn time_ahead(&self, group: &Group) -> Duration {
        let time = group.read(Machine::now);
        Duration::from_millis(time.get().saturating_sub(self.wall_clock().get()))
    }

    /// The names of the namespaces, by group.
    fn namespaces(&self) -> BTreeMap<GroupId, String> {
        let names = self.0.state.read(|system| {
            let all = system.namespaces().into_iter();
            all.flat_map(|n| n.groups.into_iter().map(move |group| (group, n.name.to_string()))).collect()
        });
        names.unwrap_or_default()
    }

    fn me(&self) -> NodeId {
        self.0.gateway.me().node
    }
}

/// Whether a node should vote in a group of which it has a replica. In group 0 most nodes are learners, and so is a node to which a
/// group is moving.
fn should_vote(system: &System, group: &Group, node: NodeId) -> bool {
    match group.id() {
        GroupId::SYSTEM => system.system_voters(&group.members().voting_nodes()).contains(&node),
        id => system.placement(id).is_some_and(|placement| placement.nodes.contains(&node)),
    }
}

/// How many groups, without group 0, are placed on a node.
fn placed_on(system: &System, node: NodeId) -> usize {
    system.groups().iter().filter(|placement| placement.nodes.contains(&node)).count()
}
