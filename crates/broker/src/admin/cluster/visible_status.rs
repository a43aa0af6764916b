//! The cluster status as one user may see it.
//!
//! Where the user may not see all names, only the fields that this file lists are copied. The problems are then derived again from
//! that copy. So a new field or a new problem cannot show a name of another tenant.

use super::ClusterService;
use super::problems::{problems, step_advice};
use crate::admin::hidden_names::HideNames;
use quorate_auth::Requirement::{AllRoutingKeys, AnyInVhost, Global};
use quorate_auth::{Caller, VisibleNames};
use quorate_types::Permission::{Administer, Consume, Observe};
use quorate_types::{GroupId, HIDDEN_NAME, Millis, Refusal, mqtt};
use quorate_wire::v1::{Group, Node, Problem, StatusRequest, StatusResponse, Step};
use std::cell::LazyCell;

impl ClusterService {
    /// Serves `Cluster.Status`.
    pub(crate) async fn status(&self, _: &StatusRequest, caller: Caller) -> Result<StatusResponse, Refusal> {
        Ok(visible_status(&self.full_status().await, &caller, self.local.wall_clock()))
    }
}

/// Replaces or removes each name in a status for which the caller has no permission. `now` is the wall clock.
pub fn visible_status(status: &StatusResponse, caller: &Caller, now: Millis) -> StatusResponse {
    let observes_cluster = caller.may(Global(Observe));
    let rest = if observes_cluster { status.clone() } else { StatusResponse::default() };

    let mut visible = StatusResponse {
        cluster_id: status.cluster_id.clone(),
        node: status.node,
        nodes: status.nodes.iter().map(|node| visible_node(node, caller)).collect(),
        groups: status.groups.iter().map(|group| visible_group(group, caller)).collect(),
        vhosts: status.vhosts,
        replicas: status.replicas,
        failures_tolerated: status.failures_tolerated,
        next_step: status.next_step.as_ref().map(|step| visible_step(step, caller)),
        ..rest
    };
    if observes_cluster && visible == *status {
        return visible;
    }

    visible.problems = if status.groups.is_empty() {
        // The problems of a survey name only nodes, but their advice is the next step.
        let advice = step_advice(&visible);
        status.problems.iter().map(|old| Problem { advice: advice.to_owned(), ..old.clone() }).collect()
    } else {
        problems(&visible, now)
    };
    visible
}

fn visible_step(step: &Step, caller: &Caller) -> Step {
    if step.lost_vhosts.iter().all(|vhost| caller.may(AnyInVhost(vhost))) {
        return step.clone();
    }

    let text = "an operator must act, because some virtual hosts have no replica on the running nodes. `quorate cluster status` with --as-node shows the next step";
    Step {
        missing_disks: step.missing_disks.clone(),
        action: step.action,
        nodes: step.nodes.clone(),
        text: text.to_owned(),
        ..Step::default()
    }
}

fn visible_node(node: &Node, caller: &Caller) -> Node {
    if caller.may(Global(Administer)) {
        return node.clone();
    }

    let mut visible = if caller.may(Global(Observe)) { node.clone() } else { node_for_tenant(node, caller) };

    // The errors of a definitions file name users, and objects of all virtual hosts.
    visible.definitions_differences.clear();
    if !node.definitions_error.is_empty() {
        "only an administrator can see why".clone_into(&mut visible.definitions_error);
    }
    node.not_ready_reason.split(": ").next().unwrap_or_default().clone_into(&mut visible.not_ready_reason);

    visible
}

fn node_for_tenant(node: &Node, caller: &Caller) -> Node {
    let own_over_share = node.vhosts_over_share.iter().filter(|vhost| caller.may(AnyInVhost(vhost)));

    Node {
        id: node.id,
        incarnation: node.incarnation.clone(),
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        dashboard_url: node.dashboard_url.clone(),
        zone: node.zone.clone(),
        version: node.version.clone(),
        machine_version: node.machine_version,

        reachable: node.reachable,
        uptime_ms: node.uptime_ms,
        since_last_contact_ms: node.since_last_contact_ms,
        fault: node.fault.clone(),
        leaving: node.leaving,
        draining: node.draining,
        drain_remaining_ms: node.drain_remaining_ms,
        standby: node.standby,
        standby_lag_ms: node.standby_lag_ms,

        free_bytes: node.free_bytes,
        free_bytes_min: node.free_bytes_min,
        disk_low: node.disk_low,
        memory_used_bytes: node.memory_used_bytes,
        memory_limit_bytes: node.memory_limit_bytes,
        memory_high: node.memory_high,
        vhosts_over_share: own_over_share.cloned().collect(),
        open_files: node.open_files,
        open_files_max: node.open_files_max,
        client_connections: node.client_connections,

        data_lost: node.data_lost,
        damaged_entries: node.damaged_entries,
        lost_entries: node.lost_entries,
        diverged_groups: node.diverged_groups.clone(),
        certificate_expires_at_ms: node.certificate_expires_at_ms,
        certificate_error: node.certificate_error.clone(),
        ..Node::default()
    }
}

#[allow(clippy::needless_update, reason = "a new field must stay empty until it is listed here")]
fn visible_group(group: &Group, caller: &Caller) -> Group {
    let vhost = group.vhost.as_str();
    let is_system = group.id == GroupId::SYSTEM.get();
    let sees_all = if is_system {
        caller.may(Global(Observe))
    } else {
        caller.sees_all_names(vhost) && caller.may(AllRoutingKeys(Consume, vhost, mqtt::TOPIC))
    };
    if sees_all {
        return group.clone();
    }

    let mut visible = Group {
        id: group.id,
        vhost: if is_system || caller.may(AnyInVhost(vhost)) { vhost } else { HIDDEN_NAME }.to_owned(),
        leader: group.leader,
        term: group.term,
        commit_index: group.commit_index,
        machine_version: group.machine_version,
        time_ahead_ms: group.time_ahead_ms,

        replicas: group.replicas.clone(),
        voters: group.voters.clone(),
        target_voters: group.target_voters.clone(),
        required_replicas: group.required_replicas,
        moving: group.moving,
        unfinished: group.unfinished,

        near_limits: group.near_limits.clone(),
        holds_devices: group.holds_devices,
        stalls: group.stalls.clone(),
        dead_letters_full: group.dead_letters_full.clone(),
        full_sessions: group.full_sessions.clone(),
        absent_subscribers: group.absent_subscribers.clone(),
        forbidden_sessions: group.forbidden_sessions.clone(),
        largest_backlog: group.largest_backlog.clone(),
        paused_links: group.paused_links.clone(),
        ..Group::default()
    };

    // Most groups name no queue, and the patterns of the grants are costly to compile.
    let names = LazyCell::new(|| VisibleNames::new(caller, caller.grants().unwrap_or_default(), vhost));
    for name in names_in(&mut visible) {
        name.hide_names(&names);
    }
    visible
}

fn names_in(group: &mut Group) -> impl Iterator<Item = &mut String> {
    let backlogs = group.largest_backlog.iter_mut().chain(&mut group.paused_links);

    (group.stalls.iter_mut().flat_map(|stall| [&mut stall.queue, &mut stall.destination]))
        .chain(backlogs.map(|backlog| &mut backlog.queue))
        .chain(&mut group.dead_letters_full)
        .chain(&mut group.full_sessions)
        .chain(&mut group.absent_subscribers)
        .chain(&mut group.forbidden_sessions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::v1::{Backlog, Stall};

    /// Has a marker in each field that can name an object, and in a problem that no field explains.
    fn marked_status() -> StatusResponse {
        let marker = || "marker".to_owned();
        let backlog = Backlog { queue: marker(), ..Backlog::default() };
        let node = Node {
            id: 1,
            reachable: true,
            disk_low: true,
            not_ready_reason: "the definitions have not been imported: marker".to_owned(),
            vhosts_over_share: vec![marker()],
            definitions_error: marker(),
            definitions_differences: marker(),
            ..Node::default()
        };
        let group = Group {
            id: 1,
            vhost: marker(),
            stalls: vec![Stall { queue: marker(), destination: marker(), ..Stall::default() }],
            dead_letters_full: vec![marker()],
            full_sessions: vec![marker()],
            absent_subscribers: vec![marker()],
            forbidden_sessions: vec![marker()],
            largest_backlog: Some(backlog.clone()),
            paused_links: vec![backlog],
            ..Group::default()
        };

        StatusResponse {
            nodes: vec![node],
            groups: vec![group],
            problems: vec![Problem { text: marker(), ..Problem::default() }],
            next_step: Some(Step { lost_vhosts: vec![marker()], text: marker(), ..Step::default() }),
            ..StatusResponse::default()
        }
    }

    #[test]
    fn caller_without_permissions_learns_the_problems_but_no_name() {
        let visible = visible_status(&marked_status(), &Caller::Anonymous, Millis::new(0));

        assert!(!format!("{visible:?}").contains("marker"), "{visible:?}");
        for code in ["DISK_LOW", "LARGEST_BACKLOG", "NO_MAJORITY", "DEAD_LETTERS_FULL", "NODE_UNREADY"] {
            assert!(visible.problems.iter().any(|problem| problem.code == code), "{code}");
        }
    }

    #[test]
    fn advice_of_a_survey_names_no_lost_vhost() {
        let problems = vec![Problem { advice: "marker".to_owned(), ..Problem::default() }];
        let survey = StatusResponse { groups: Vec::new(), problems, ..marked_status() };

        let visible = visible_status(&survey, &Caller::Anonymous, Millis::new(0));

        assert!(!format!("{visible:?}").contains("marker"), "{visible:?}");
        assert_eq!(visible.problems.len(), 1);
    }

    #[test]
    fn administrator_sees_the_status_unchanged() {
        assert_eq!(visible_status(&marked_status(), &Caller::Unrestricted, Millis::new(0)), marked_status());
    }
}
