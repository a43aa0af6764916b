//! What all nodes report about themselves and their replicas.

use super::stats::stats_message;
use crate::cluster::formation::peer_of;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::rpc::node_status::NodeStatus;
use futures::future::join_all;
use prost::Message as _;
use quorate_consensus::Role;
use quorate_machine::{Machine, NodeRecord};
use quorate_types::{GroupId, NodeId, Reason};
use quorate_wire::peer;
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// A node that takes longer to answer counts as unreachable.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Asks nodes about themselves. Clone handle.
#[derive(Clone)]
pub(crate) struct Reporter {
    /// This node.
    pub(crate) me: NodeRecord,
    pub(crate) status: NodeStatus,
    pub(crate) state: ClusterState,
    pub(crate) gateway: Gateway,
}

impl Reporter {
    /// Asks all nodes for their reports, at the same time.
    pub(crate) async fn reports(&self) -> Reports {
        let records = self.state.read(|s| s.nodes()).unwrap_or_default();
        let asked = records.iter().map(|record| async move { (record.node, self.report_of(record).await) });
        let mut reports = Reports::default();
        for (node, report) in join_all(asked).await {
            if report.as_ref().is_err_and(|reason| *reason == Some(Reason::WrongIncarnation)) {
                reports.data_lost.insert(node);
            }
            reports.by_node.insert(node, report.ok());
        }
        reports
    }

    /// Asks all nodes for their statistics, at the same time. `limit`: topics and subscriptions that each node reports.
    pub(crate) async fn stats(&self, limit: u32) -> v1::FiguresResponse {
        let records = self.state.read(|s| s.nodes()).unwrap_or_default();
        let asked = records.iter().map(|record| async move {
            let unreachable = v1::NodeFigures { node: record.node.get(), ..Default::default() };
            self.stats_of(record, limit).await.unwrap_or(unreachable)
        });
        v1::FiguresResponse { nodes: join_all(asked).await }
    }

    /// # Errors
    /// Why the node refused; `None` if it did not answer in time.
    async fn report_of(&self, record: &NodeRecord) -> Result<peer::ReportResponse, Option<Reason>> {
        if record.node == self.me.node {
            return Ok(report(&self.status, &self.me));
        }
        let asked = self.ask(record, |mut peer, link| async move {
            peer.report(peer::ReportRequest { link: Some(link), group: None }).await
        });
        asked.await
    }

    async fn stats_of(&self, record: &NodeRecord, limit: u32) -> Option<v1::NodeFigures> {
        if record.node == self.me.node {
            return Some(stats_message(&self.status, limit));
        }
        let asked = self.ask(record, |mut peer, link| async move {
            peer.figures(peer::FiguresRequest { link: Some(link), limit }).await
        });
        v1::NodeFigures::decode(asked.await.ok()?.figures).ok()
    }

    /// Another node's answer.
    ///
    /// # Errors
    /// Why it refused; `None` if it did not answer in time.
    async fn ask<R, F>(
        &self,
        record: &NodeRecord,
        question: impl FnOnce(PeersClient<Channel>, peer::Link) -> F,
    ) -> Result<R, Option<Reason>>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let client = self.gateway.peer(&record.peer_address).map_err(|refusal| Some(refusal.reason))?;
        let asked = timeout(ANSWER_WITHIN, question(client, self.gateway.link(record.voter()))).await;
        let answer = asked.map_err(|_| None)?;
        answer.map(Response::into_inner).map_err(|status| Some(quorate_wire::refusal_of(&status).reason))
    }
}

/// The reports of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// `None` for a node that did not answer.
    pub(crate) by_node: BTreeMap<NodeId, Option<peer::ReportResponse>>,
    /// Nodes that run with another data directory than the cluster knows, and could not join yet.
    pub(crate) data_lost: BTreeSet<NodeId>,
}

impl Reports {
    /// All nodes, whether they answered or not.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.by_node.keys()
    }

    /// A node's report.
    pub(crate) fn of(&self, node: NodeId) -> Option<&peer::ReportResponse> {
        self.by_node.get(&node)?.as_ref()
    }

    /// Whether a node runs without the data that the cluster expects of it.
    pub(crate) fn has_lost_data(&self, node: NodeId) -> bool {
        self.data_lost.contains(&node)
    }

    /// A node's report about its replica of a group.
    pub(crate) fn replica(&self, node: NodeId, group: GroupId) -> Option<&peer::ReplicaReport> {
        self.of(node)?.replicas.iter().find(|replica| replica.group == group.get())
    }

    /// Whether a node leads a group or follows its leader.
    pub(crate) fn follows(&self, node: NodeId, group: GroupId) -> bool {
        let roles = [v1::Role::Leader, v1::Role::Follower];
        self.replica(node, group).is_some_and(|replica| roles.iter().any(|role| *role as u32 == replica.role))
    }

    /// The node that leads a group. If several nodes claim to, the one with the highest term.
    pub(crate) fn leader(&self, group: GroupId) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            let replica = self.replica(*node, group)?;
            (replica.role == v1::Role::Leader as u32).then_some((replica.term, *node))
        };
        self.by_node.keys().filter_map(leads).max().map(|(_, node)| node)
    }
}

/// Subscriptions of a group that a report names because their dead letters are at their limit.
const FULL_NAMED_MAX: usize = 10;

/// This node's report.
pub(crate) fn report(status: &NodeStatus, me: &NodeRecord) -> peer::ReportResponse {
    let pressure = status.pressure();
    let (short, memory) = (pressure.own(), pressure.memory());
    let replicas = status.groups().into_iter().map(|group| {
        let s = group.status();
        peer::ReplicaReport {
            group: s.group.get(),
            role: role(s.role) as u32,
            term: s.leadership.term,
            leader: s.leadership.leader.map_or(0, |v| v.node.get()),
            last_index: s.last.unwrap_or_default(),
            commit_index: s.committed.map_or(0, |id| id.index),
            applied_index: s.applied.map_or(0, |id| id.index),
            snapshot_index: s.snapshot.map_or(0, |id| id.index),
            state_hash: s.state_hash,
            machine_version: s.machine_version,
            time_ahead_ms: u64::try_from(status.time_ahead(&group).as_millis()).unwrap_or(u64::MAX),
            dead_letters_full: group.read(subscriptions_full_of_dead_letters),
        }
    });
    peer::ReportResponse {
        self_: Some(peer_of(me)),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: 0,
        uptime_ms: u64::try_from(status.uptime().as_millis()).unwrap_or(u64::MAX),
        free_bytes: pressure.free_bytes(),
        disk_low: short.disk,
        memory_used_bytes: memory.used_bytes,
        memory_limit_bytes: memory.limit_bytes,
        memory_high: short.memory,
        damaged_entries: status.damaged_entries(),
        clock_ms: status.wall_clock().get(),
        replicas: replicas.collect(),
        machine_version: Machine::VERSION,
        unready: status.drain_wait().describe(status.unready()),
    }
}

fn subscriptions_full_of_dead_letters(machine: &Machine) -> Vec<String> {
    let full = machine.shard().map(|shard| shard.full_of_dead_letters(FULL_NAMED_MAX)).unwrap_or_default();
    full.into_iter().map(ToString::to_string).collect()
}

pub(super) const fn role(role: Role) -> v1::Role {
    match role {
        Role::Leader => v1::Role::Leader,
        Role::Follower => v1::Role::Follower,
        Role::Candidate => v1::Role::Candidate,
        Role::Learner => v1::Role::Learner,
        Role::Stopped => v1::Role::Unknown,
    }
}
