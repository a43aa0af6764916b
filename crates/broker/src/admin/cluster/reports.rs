//! Collects a report from every node about its health and its replicas. The cluster status is built from these reports,
//! and drains, node removals and leadership transfers consult them.

use crate::admin::node_status::NodeStatus;
use crate::admin::stalls::stall_to_proto;
use crate::admin::{RpcResult, millis, remote_result};
use crate::cluster::node_version::own_version;
use crate::vhost::links::LinkReport;
use futures::future::join_all;
use quorate_consensus::Role;
use quorate_machine::{LimitUse, Machine, NodeRecord, System, VhostState};
use quorate_types::{GroupId, NodeId, Reason};
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::{peer, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;

/// A node that takes longer to answer counts as unreachable.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the reports of all nodes except the standbys, which no decision depends on.
pub(crate) async fn collect_reports(local: &NodeStatus) -> Reports {
    collect_from(local, &local.state.read(System::serving_nodes).unwrap_or_default()).await
}

/// Like [`collect_reports`], but also asks the standbys that have sent a heartbeat recently.
pub(crate) async fn collect_reports_with_standbys(local: &NodeStatus) -> Reports {
    let liveness = &local.parts.liveness;
    let mut records = local.state.read(System::nodes).unwrap_or_default();

    records.retain(|record| {
        record.node == local.me()
            || !local.state.is_standby(record.node)
            || liveness.heard_within(record.node, liveness.silence_max())
    });
    collect_from(local, &records).await
}

async fn collect_from(local: &NodeStatus, records: &[NodeRecord]) -> Reports {
    let pending = records.iter().map(|record| async move {
        if record.node == local.me() {
            return Ok(report(local));
        }
        let request = |link| peer::ReportRequest { link };
        call_peer(local, record, |mut peer, link| async move { peer.report(request(link)).await }).await
    });
    let answers = join_all(pending).await.into_iter().map(Result::ok);

    Reports { by_node: records.iter().map(|record| record.node).zip(answers).collect() }
}

/// Calls another node, with a timeout. `call` receives a client and the request's link.
///
/// # Errors
/// `None` after [`REPORT_TIMEOUT`]. Otherwise the reason of the node's refusal, or `UNAVAILABLE` if the connection
/// failed.
pub(super) async fn call_peer<R, F: Future<Output = RpcResult<R>>>(
    local: &NodeStatus,
    record: &NodeRecord,
    call: impl FnOnce(PeersClient<Channel>, Option<peer::Link>) -> F,
) -> Result<R, Option<Reason>> {
    let client = local.parts.peers.client(record.node);
    let answer = timeout(REPORT_TIMEOUT, call(client, Some(local.parts.peers.link(record.voter())))).await;
    remote_result(answer.map_err(|_| None)?).map_err(|refusal| Some(refusal.reason))
}

/// The reports of the nodes that were asked.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// `None` for a node that did not answer.
    pub(crate) by_node: BTreeMap<NodeId, Option<peer::ReportResponse>>,
}

impl Reports {
    /// The nodes that were asked, whether they answered or not.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.by_node.keys()
    }

    /// A node's report, or `None` if the node did not answer.
    pub(crate) fn get(&self, node: NodeId) -> Option<&peer::ReportResponse> {
        self.by_node.get(&node)?.as_ref()
    }

    /// A node's report about its replica of a group.
    pub(crate) fn replica(&self, node: NodeId, group: GroupId) -> Option<&peer::ReplicaReport> {
        self.get(node)?.replicas.iter().find(|replica| replica.group == group.get())
    }

    /// Whether a node leads a group or follows its leader.
    pub(crate) fn is_leader_or_follower(&self, node: NodeId, group: GroupId) -> bool {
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

    /// The longest lag of a standby in any of the groups, in milliseconds. `None` if it is unknown for one of them.
    pub(super) fn standby_lag_ms(
        &self,
        standby: NodeId,
        mut groups: impl Iterator<Item = GroupId>,
    ) -> Option<u64> {
        groups.try_fold(0, |longest: u64, group| {
            let report = self.replica(self.leader(group)?, group)?;
            Some(longest.max(*report.standby_lags_ms.get(&standby.get())?))
        })
    }
}

/// Maximum number of queues per group that a report lists as having reached their dead-letter limit.
const FULL_QUEUES_LISTED_MAX: usize = 10;

/// This node's report.
pub(crate) fn report(status: &NodeStatus) -> peer::ReportResponse {
    let pressure = &status.parts.pressure;
    let (shortage, memory) = (pressure.own(), pressure.memory());
    let standbys = status.state.read(System::standbys).unwrap_or_default();
    let replicas = status.registry.groups().into_iter().map(|group| {
        let replica = group.status();
        let last = status.storage.group(replica.group).last().unwrap_or_default();
        let lag_ms =
            |standby: &NodeRecord| Some((standby.node.get(), millis(status.lag_of(standby, &group)?)));

        peer::ReplicaReport {
            group: replica.group.get(),
            role: role(replica.role) as u32,
            term: replica.leadership.term,
            leader: replica.leadership.leader.map_or(0, |v| v.node.get()),
            last_index: last.index,
            commit_index: replica.committed.map_or(0, |id| id.index),
            applied_index: replica.applied.map_or(0, |id| id.index),
            snapshot_index: replica.snapshot.map_or(0, |id| id.index),
            state_hash: replica.state_hash,
            machine_version: replica.machine_version,
            time_ahead_ms: millis(status.time_ahead(&group)),
            voters: replica.members.voting_nodes().into_iter().map(NodeId::get).collect(),
            standby_lags_ms: standbys.iter().filter_map(lag_ms).collect(),
            dead_letters_full: group.read(queues_full_of_dead_letters),
            stalls: group.read(stalls),
            full_sessions: group.read(full_sessions),
            absent_subscribers: group.read(absent_subscribers),
            forbidden_sessions: group.read(forbidden_sessions),
            // A standby serves no devices.
            holds_devices: replica.role != Role::Learner && pressure.holds_devices(replica.group),
            largest_backlog: group.read(largest_backlog),
            near_limits: group.read(near_limits),
            paused_links: paused_links(status.links.services.reports_of(replica.group)),
            vhost_revision: group.read(|machine| machine.vhost().map(VhostState::revision)),
            is_closed: group.read(|machine| machine.vhost().is_some_and(VhostState::is_closed)),
            missing_disk_bytes: group.missing_disk_bytes(),
        }
    });
    let files = (status.open_files)();

    peer::ReportResponse {
        open_files: files.used,
        open_files_max: files.limit,
        client_connections: status.parts.metrics.node_stats().client_connections,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: millis(status.uptime()),
        free_bytes: pressure.free_bytes(),
        free_bytes_min: pressure.disk_free_bytes_min(),
        disk_low: shortage.disk,
        memory_used_bytes: memory.used_bytes,
        memory_limit_bytes: pressure.memory_bytes_max().unwrap_or(0),
        memory_high: shortage.memory,
        vhosts_over_share: status.vhosts_over_share(),
        damaged_entries: status.storage.log().damaged().len() as u64,
        lost_entries: status.storage.stats().lost_entries,
        diverged_groups: status.registry.diverged().borrow().iter().map(|group| group.get()).collect(),
        replicas: replicas.collect(),
        machine_version: own_version(status.me()),
        not_ready_reason: status.drain_wait.describe(status.unready_reason()),
        certificate_expires_at_ms: status.certificate_expires_at_ms(),
        certificate_error: status.certificate_error().unwrap_or_default(),
        definitions_error: status.definitions_error().unwrap_or_default(),
        definitions_differences: status.definitions_differences().unwrap_or_default(),
        dashboard_url: status.dashboard_url.clone(),
    }
}

fn queues_full_of_dead_letters(machine: &Machine) -> Vec<String> {
    let Some(state) = machine.vhost() else { return Vec::new() };
    let full = state.queues_at_dead_letter_limit(FULL_QUEUES_LISTED_MAX);
    full.into_iter().map(ToString::to_string).collect()
}

fn full_sessions(machine: &Machine) -> Vec<String> {
    let full = machine.vhost().into_iter().flat_map(|state| state.full_mqtt_sessions());

    full.take(FULL_QUEUES_LISTED_MAX).map(ToString::to_string).collect()
}

fn absent_subscribers(machine: &Machine) -> Vec<String> {
    let absent = machine.vhost().into_iter().flat_map(|state| state.absent_mqtt_subscribers());

    absent.take(FULL_QUEUES_LISTED_MAX).map(ToString::to_string).collect()
}

fn forbidden_sessions(machine: &Machine) -> Vec<String> {
    let sessions = machine.vhost().into_iter().flat_map(|state| state.mqtt_sessions_with_parked_messages());

    sessions.take(FULL_QUEUES_LISTED_MAX).map(ToString::to_string).collect()
}

fn near_limits(machine: &Machine) -> Vec<v1::LimitUse> {
    let convert =
        |LimitUse { resource, used, max }| v1::LimitUse { resource: resource.to_owned(), used, max };

    machine.near_limits().into_iter().map(convert).collect()
}

fn paused_links(reports: Vec<LinkReport>) -> Vec<v1::Backlog> {
    const LINKS_MAX: usize = 5;

    let paused = reports.into_iter().filter(|link| link.status.collected > 0).take(LINKS_MAX);
    paused
        .map(|link| v1::Backlog { queue: link.key.name, messages: link.status.collected, bytes: 0 })
        .collect()
}

fn largest_backlog(machine: &Machine) -> Option<v1::Backlog> {
    let backlog = machine.vhost()?.largest_backlog()?;

    Some(v1::Backlog { queue: backlog.queue.to_string(), messages: backlog.messages, bytes: backlog.bytes })
}

fn stalls(machine: &Machine) -> Vec<v1::Stall> {
    let stalls = machine.vhost().into_iter().flat_map(|state| state.stalls());

    stalls.take(FULL_QUEUES_LISTED_MAX).map(|(queue, stall)| stall_to_proto(queue, &stall)).collect()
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
