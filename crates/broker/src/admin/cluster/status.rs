//! Builds the cluster status from the state of the system group (group 0) and the reports of all nodes.

use super::reports::{Reports, collect_reports_with_standbys};
use super::survey_status::{explain_absence, status_of_survey};
use super::unfinished_work::find_unfinished_work;
use super::{ClusterService, problems};
use crate::admin::millis;
use crate::cluster::advice::advise;
use crate::cluster::health::Fault;
use futures::future::join;
use quorate_machine::{NodeRecord, System};
use quorate_types::{GroupId, NodeId};
use quorate_wire::{peer, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long the status waits for the newest state of the system group. Short, because it must also work without a majority.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl ClusterService {
    /// The status with all names, and with the problems that need attention.
    pub(super) async fn full_status(&self) -> v1::StatusResponse {
        let (reports, survey) =
            join(collect_reports_with_standbys(&self.local), self.surveyor.collect()).await;
        let status = self.current_status(&reports).await;
        let Some(mut status) = status.filter(|status| !status.nodes.is_empty()) else {
            return status_of_survey(&survey, self.local.me());
        };

        status.next_step = advise(&survey).map(|step| step.to_proto());
        for node in status.nodes.iter_mut().filter(|node| !node.reachable) {
            explain_absence(node, &survey);
        }
        status.cluster_id = self.local.gateway.cluster().to_string();
        status.node = self.local.me().get();

        status.failures_tolerated = u32::try_from(status.fewest_spare_voters()).unwrap_or(u32::MAX);
        status.problems = problems::problems(&status, self.local.wall_clock());
        status
    }

    /// `None` if this node does not run the system group.
    async fn current_status(&self, reports: &Reports) -> Option<v1::StatusResponse> {
        let status = self.local.state.read(|system| self.build_status(system, reports))?;
        if status.groups.iter().all(|group| group.unfinished() == v1::UnfinishedWork::Unspecified) {
            return Some(status);
        }

        // A command may have just ended, which a follower learns only from the next heartbeat.
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        drop(self.local.gateway.caught_up_replica(GroupId::SYSTEM, deadline).await);
        self.local.state.read(|system| self.build_status(system, reports))
    }

    fn build_status(&self, system: &System, reports: &Reports) -> v1::StatusResponse {
        let records = system.nodes();
        let vhosts = system.vhosts().into_iter();
        let names: BTreeMap<_, _> = vhosts.map(|n| (n.id, n.name.to_string())).collect();
        let all_nodes: Vec<NodeId> = records.iter().map(|record| record.node).collect();
        let voters = self.local.registry.group(GroupId::SYSTEM).map(|group| group.voting_nodes());
        let silent_nodes: Vec<NodeId> =
            all_nodes.iter().copied().filter(|node| reports.get(*node).is_none()).collect();
        let target_voters = system.system_voters(&voters.unwrap_or_default(), &silent_nodes);
        let mut groups =
            vec![group_to_proto(GroupId::SYSTEM, String::new(), &all_nodes, &target_voters, reports)];
        for placement in system.groups() {
            let group = placement.group;
            let replica_nodes: Vec<NodeId> =
                all_nodes.iter().copied().filter(|node| system.has_replica_on(group, *node)).collect();
            let name = names.get(&placement.vhost).cloned().unwrap_or_default();
            let target_voters = system.voters_of(group).unwrap_or_default();
            groups.push(v1::Group {
                moving: system.moves().contains_key(&group),
                ..group_to_proto(group, name, &replica_nodes, target_voters, reports)
            });
        }
        for group in &mut groups {
            let required = system.required_replicas(GroupId::new(group.id));
            group.required_replicas = required.map_or(0, |count| count.get().into());
            group.unfinished = find_unfinished_work(system, group, reports).unwrap_or_default().into();
        }

        let mut nodes: Vec<v1::Node> =
            records.iter().map(|record| self.node_to_proto(system, record, reports)).collect();
        for standby in nodes.iter_mut().filter(|node| node.standby) {
            let groups = groups.iter().map(|group| GroupId::new(group.id));
            standby.standby_lag_ms = reports.standby_lag_ms(NodeId::new(standby.id), groups);
        }

        v1::StatusResponse {
            nodes,
            groups,
            replicas: system.default_replicas().get().into(),
            vhosts: u32::try_from(names.len()).unwrap_or(u32::MAX),
            ..v1::StatusResponse::default()
        }
    }

    fn node_to_proto(&self, system: &System, record: &NodeRecord, reports: &Reports) -> v1::Node {
        let report = reports.get(record.node).cloned().unwrap_or_default();
        let drain = system.drain().filter(|drain| drain.node == record.node);
        let remaining_ms = drain.map(|drain| drain.until.get().saturating_sub(self.local.wall_clock().get()));
        let silence = self.handover.liveness.last_heartbeat_at(record.node).map(|at| at.elapsed());
        let dialled = self.local.parts.peers.pool.dialler().address_of(record.node);
        v1::Node {
            id: record.node.get(),
            incarnation: format!("{:x}", record.incarnation.get()),
            client_address: record.client_address.clone(),
            peer_address: dialled.unwrap_or_else(|| record.peer_address.clone()),
            reachable: reports.get(record.node).is_some(),
            version: report.version,
            uptime_ms: report.uptime_ms,
            free_bytes: report.free_bytes,
            free_bytes_min: report.free_bytes_min,
            disk_low: report.disk_low,
            memory_used_bytes: report.memory_used_bytes,
            memory_limit_bytes: report.memory_limit_bytes,
            memory_high: report.memory_high,
            vhosts_over_share: report.vhosts_over_share.clone(),
            open_files: report.open_files,
            open_files_max: report.open_files_max,
            client_connections: report.client_connections,
            damaged_entries: report.damaged_entries,
            lost_entries: report.lost_entries,
            diverged_groups: report.diverged_groups,
            fault: self
                .local
                .parts
                .health
                .fault_of(record.node)
                .map(Fault::code)
                .unwrap_or_default()
                .to_owned(),
            machine_version: report.machine_version,
            zone: system.zone(record.node).to_owned(),
            leaving: system.is_leaving(record.node),
            standby: system.is_standby(record.node),
            standby_lag_ms: None,
            draining: drain.is_some(),
            drain_remaining_ms: remaining_ms.unwrap_or_default(),
            not_ready_reason: report.not_ready_reason,
            data_lost: false,
            since_last_contact_ms: silence.map(millis),
            certificate_expires_at_ms: report.certificate_expires_at_ms,
            certificate_error: report.certificate_error,
            definitions_error: report.definitions_error,
            definitions_differences: report.definitions_differences,
            dashboard_url: report.dashboard_url,
        }
    }
}

/// The lower median. Used for the replicas' time offsets, so that a single wrong clock does not affect the result.
fn lower_median(values: impl Iterator<Item = u64>) -> u64 {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

/// Describes a group. `nodes` have a replica of it, and `target_voters` should be its voters.
fn group_to_proto(
    id: GroupId,
    vhost: String,
    nodes: &[NodeId],
    target_voters: &[NodeId],
    reports: &Reports,
) -> v1::Group {
    let replica_reports: Vec<&peer::ReplicaReport> =
        nodes.iter().filter_map(|node| reports.replica(*node, id)).collect();
    let newest = replica_reports.iter().max_by_key(|r| (r.term, r.role == v1::Role::Leader as u32));
    let leader = reports.leader(id);
    let commit_index = leader.and_then(|node| reports.replica(node, id)).map(|r| r.commit_index);
    let commit_index =
        commit_index.or(replica_reports.iter().map(|r| r.commit_index).max()).unwrap_or_default();
    let replica_to_proto = |node: &NodeId| match reports.replica(*node, id) {
        Some(report) => v1::Replica {
            node: node.get(),
            role: i32::try_from(report.role).unwrap_or_default(),
            last_index: report.last_index,
            applied_index: report.applied_index,
            lag: commit_index.saturating_sub(report.applied_index),
            state_hash: report.state_hash,
            snapshot_index: report.snapshot_index,
            missing_disk_bytes: report.missing_disk_bytes,
        },
        None => v1::Replica { node: node.get(), ..v1::Replica::default() },
    };
    v1::Group {
        id: id.get(),
        vhost,
        leader: leader.map_or_else(|| newest.map_or(0, |r| r.leader), NodeId::get),
        term: newest.map_or(0, |r| r.term),
        commit_index,
        replicas: nodes.iter().map(replica_to_proto).collect(),
        machine_version: newest.map_or(0, |r| r.machine_version),
        target_voters: target_voters.iter().map(|node| node.get()).collect(),
        voters: newest.map(|r| r.voters.clone()).unwrap_or_default(),
        moving: false,
        required_replicas: 0,
        unfinished: v1::UnfinishedWork::Unspecified.into(),
        time_ahead_ms: lower_median(replica_reports.iter().map(|r| r.time_ahead_ms)),
        full_sessions: newest.map(|r| r.full_sessions.clone()).unwrap_or_default(),
        forbidden_sessions: newest.map(|r| r.forbidden_sessions.clone()).unwrap_or_default(),
        absent_subscribers: newest.map(|r| r.absent_subscribers.clone()).unwrap_or_default(),
        holds_devices: replica_reports.iter().any(|r| r.holds_devices),
        paused_links: newest.map(|r| r.paused_links.clone()).unwrap_or_default(),
        largest_backlog: newest.and_then(|r| r.largest_backlog.clone()),
        near_limits: newest.map(|r| r.near_limits.clone()).unwrap_or_default(),
        stalls: newest.map(|r| r.stalls.clone()).unwrap_or_default(),
        dead_letters_full: newest.map(|r| r.dead_letters_full.clone()).unwrap_or_default(),
    }
}
