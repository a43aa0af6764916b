//! `quorate cluster status`: formats the nodes, replicas and problems of a cluster, and derives the exit status.
//!
//! Group 0 is the system group, which holds the cluster's metadata and has no virtual host.

use crate::output::failure::Failure;
use crate::output::{counted, table};
use quorate_client::syntax::{format_rounded_ms, format_rounded_size};
use quorate_client::v1;

/// A shorter lag is shown in milliseconds. Rounded to seconds, the usual lag of a standby would appear as none.
const PRECISE_LAG_MS_MAX: u64 = 10_000;

pub(super) fn text(status: &v1::StatusResponse) -> String {
    let id = if status.cluster_id.is_empty() { "not formed yet" } else { &status.cluster_id };
    let nodes = status.nodes.iter().map(|n| {
        let if_reachable =
            |text: String| if n.reachable && !status.groups.is_empty() { text } else { String::new() };
        vec![
            n.id.to_string(),
            state_name(n).to_owned(),
            n.client_address.clone(),
            n.peer_address.clone(),
            if_reachable(format_rounded_ms(n.uptime_ms)),
            if_reachable(format!(
                "{}{}",
                format_rounded_size(n.free_bytes),
                if n.disk_low { " LOW" } else { "" }
            )),
            if_reachable(format_memory(n)),
            if_reachable(n.version.clone()),
            n.zone.clone(),
        ]
    });
    let header = ["NODE", "STATE", "CLIENTS", "PEERS", "UP", "FREE DISK", "MEMORY", "VERSION", "ZONE"];
    let nodes = table(&header, nodes.collect());
    let replicas = status.groups.iter().flat_map(|group| {
        group.replicas.iter().map(|r| {
            let if_known = |text: String| if r.role() == v1::Role::Unknown { String::new() } else { text };
            vec![
                group.id.to_string(),
                if group.id == 0 { "(system)" } else { &group.vhost }.to_owned(),
                r.node.to_string(),
                role_name(r.role()).to_owned(),
                if_known(group.term.to_string()),
                if_known(r.applied_index.to_string()),
                if_known(r.lag.to_string()),
                if_known(format!("{:016x}", r.state_hash)),
            ]
        })
    });
    let header = ["GROUP", "VHOST", "NODE", "ROLE", "TERM", "APPLIED", "LAG", "STATE HASH"];
    let replicas = table(&header, replicas.collect());

    let title = format!("cluster {id}, as seen by node {}", status.node);
    let mut parts = vec![title, nodes];
    // A node that does not serve knows nothing of the groups.
    if !status.groups.is_empty() {
        parts.extend([replicas, redundancy_text(status)]);
    }
    parts.push(problems_text(status));
    parts.extend(status.next_step.as_ref().map(|step| format!("NEXT STEP: {}", step.text)));
    parts.join("\n\n")
}

/// Says how many nodes can fail, how far each standby is behind, and where the largest backlog is.
fn redundancy_text(status: &v1::StatusResponse) -> String {
    let mut lines =
        vec![format!("the cluster tolerates {} now", counted(status.failures_tolerated, "node failure"))];

    for standby in status.nodes.iter().filter(|node| node.standby) {
        let lag = match standby.standby_lag_ms {
            None => "unknown".to_owned(),
            Some(ms @ ..PRECISE_LAG_MS_MAX) => format!("{ms}ms"),
            Some(ms) => format_rounded_ms(ms),
        };
        lines.push(format!("the lag of standby {} is {lag}", standby.id));
    }
    lines.extend(
        status
            .describe_largest_backlog()
            .filter(|text| status.problems.iter().all(|problem| problem.text != *text)),
    );
    lines.join("\n")
}

/// Formats each problem with its advice, unless that is the next step.
fn problems_text(status: &v1::StatusResponse) -> String {
    if status.problems.is_empty() {
        return "no problems found".to_owned();
    }
    let format_problem = |problem: &v1::Problem| {
        let line = format!("{}: {}", severity_name(problem.severity()), problem.text);
        let is_next_step = status.next_step.as_ref().is_some_and(|step| step.text == problem.advice);

        if is_next_step { line } else { format!("{line}\n  → {}", problem.advice) }
    };
    status.problems.iter().map(format_problem).collect::<Vec<_>>().join("\n")
}

/// Formats a node's memory use and its limit.
fn format_memory(node: &v1::Node) -> String {
    let suffix = if node.memory_high { " HIGH" } else { "" };
    match (node.memory_used_bytes, node.memory_limit_bytes) {
        (0, _) => String::new(),
        (used, 0) => format!("{}{suffix}", format_rounded_size(used)),
        (used, limit) => format!("{} of {}{suffix}", format_rounded_size(used), format_rounded_size(limit)),
    }
}

fn state_name(node: &v1::Node) -> &'static str {
    match node {
        v1::Node { data_lost: true, .. } => "DATA LOST",
        v1::Node { reachable: false, not_ready_reason, .. } if !not_ready_reason.is_empty() => "NOT SERVING",
        v1::Node { reachable: false, .. } => "UNREACHABLE",
        v1::Node { fault, .. } if !fault.is_empty() => "FAULTY",
        v1::Node { draining: true, .. } => "draining",
        v1::Node { leaving: true, .. } => "leaving",
        v1::Node { not_ready_reason, .. } if not_ready_reason == quorate_node::WAITING_TO_DRAIN => {
            "waiting to drain"
        }
        v1::Node { not_ready_reason, .. } if !not_ready_reason.is_empty() => "not ready",
        v1::Node { standby: true, .. } => "standby",
        _ => "up",
    }
}

fn severity_name(severity: v1::Severity) -> &'static str {
    match severity {
        v1::Severity::Critical => "critical",
        v1::Severity::Warning => "warning",
        v1::Severity::Notice | v1::Severity::Unspecified => "notice",
    }
}

/// Fails if the cluster has a warning or a critical problem. The most severe problem determines the exit status.
pub(super) fn check_problems(status: &v1::StatusResponse) -> Result<(), Failure> {
    let count = |level: v1::Severity| status.problems.iter().filter(|p| p.severity() == level).count();
    match (count(v1::Severity::Critical), count(v1::Severity::Warning)) {
        (0, 0) => Ok(()),
        (0, warnings) => Err(Failure::ClusterDegraded(format!(
            "the cluster works, but has {warnings} warning(s); see the advice above"
        ))),
        (critical, _) => Err(Failure::ClusterBroken(format!(
            "the cluster has {critical} critical problem(s); see the advice above"
        ))),
    }
}

fn role_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Unknown => "unknown",
        v1::Role::Leader => "leader",
        v1::Role::Follower => "follower",
        v1::Role::Candidate => "candidate",
        v1::Role::Learner => "learner",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cluster::status_document::StatusDocument;
    use serde_json::{Value, json};

    fn document(status: &v1::StatusResponse) -> Value {
        json!(StatusDocument(status))
    }

    #[test]
    fn status_names_nodes_that_do_not_answer() {
        let status = v1::StatusResponse {
            nodes: vec![v1::Node { id: 2, reachable: false, ..Default::default() }],
            groups: vec![v1::Group {
                id: 1,
                vhost: "/".to_owned(),
                replicas: vec![v1::Replica { node: 2, role: v1::Role::Unknown.into(), ..Default::default() }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let text = text(&status);
        assert!(text.contains("not formed yet") && text.contains("UNREACHABLE"), "{text}");
        assert!(text.lines().any(|line| line.trim_end().ends_with("unknown")), "a lag is shown: {text}");
        assert_eq!(document(&status)["groups"][0]["replicas"][0]["role"], "unknown");
    }

    #[test]
    fn status_shows_tolerated_failures_and_the_lag_of_standbys() {
        let standby =
            |id, standby_lag_ms| v1::Node { id, standby: true, standby_lag_ms, ..Default::default() };
        let status = v1::StatusResponse {
            nodes: vec![
                v1::Node::default(),
                standby(7, Some(250)),
                standby(8, Some(12_345)),
                standby(9, None),
            ],
            failures_tolerated: 2,
            ..Default::default()
        };

        assert_eq!(
            redundancy_text(&status),
            "the cluster tolerates 2 node failures now\n\
             the lag of standby 7 is 250ms\n\
             the lag of standby 8 is 12s\n\
             the lag of standby 9 is unknown"
        );

        let document = document(&status);
        assert_eq!(document["failures_tolerated"], 2);
        assert_eq!(document["nodes"][1]["standby_lag_ms"], 250);
        assert!(document["nodes"][3]["standby_lag_ms"].is_null());
    }

    #[test]
    fn high_memory_use_is_flagged() {
        let node = v1::Node {
            reachable: true,
            memory_used_bytes: 900_000_000,
            memory_limit_bytes: 1_000_000_000,
            memory_high: true,
            ..Default::default()
        };
        assert_eq!(format_memory(&node), "900 MB of 1 GB HIGH");
        assert_eq!(
            format_memory(&v1::Node { memory_limit_bytes: 0, memory_high: false, ..node.clone() }),
            "900 MB"
        );
        assert_eq!(format_memory(&v1::Node::default()), "");
        let status = v1::StatusResponse { nodes: vec![node], ..Default::default() };
        assert_eq!(document(&status)["nodes"][0]["memory_high"], true);
    }

    #[test]
    fn next_step_is_printed_once_and_last() {
        let step =
            v1::Step { action: v1::step::Action::Wait.into(), text: "wait".to_owned(), ..Default::default() };
        let problem =
            v1::Problem { text: "no leader".to_owned(), advice: step.text.clone(), ..Default::default() };
        let status =
            v1::StatusResponse { problems: vec![problem], next_step: Some(step), ..Default::default() };

        assert!(text(&status).ends_with("no leader\n\nNEXT STEP: wait"), "{}", text(&status));
        assert_eq!(document(&status)["next_step"]["action"], "wait");
    }

    #[test]
    fn problems_are_printed_and_set_the_exit_status() {
        let with = |severity: v1::Severity| v1::StatusResponse {
            problems: vec![v1::Problem {
                severity: severity.into(),
                code: "NODE_DOWN".to_owned(),
                text: "node 2 does not answer".to_owned(),
                advice: "start it".to_owned(),
            }],
            ..Default::default()
        };
        let code =
            |status: &v1::StatusResponse| check_problems(status).err().map(|f| (f.code(), f.exit() as u8));
        assert_eq!(code(&with(v1::Severity::Critical)), Some(("CLUSTER_BROKEN", 1)));
        assert_eq!(code(&with(v1::Severity::Warning)), Some(("CLUSTER_DEGRADED", 3)));
        assert_eq!(code(&with(v1::Severity::Notice)), None);
        let status = with(v1::Severity::Warning);
        assert!(text(&status).contains("warning: node 2 does not answer\n  → start it"));
        assert_eq!(document(&status)["problems"][0]["code"], "NODE_DOWN");
        assert!(text(&v1::StatusResponse::default()).contains("no problems found"));
    }
}
