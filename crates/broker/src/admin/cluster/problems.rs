//! Derives the problems that `Cluster.Status` reports, with advice for each, from the status of nodes and groups.

use super::definitions_problems::definitions_problems;
use super::mqtt_problems::mqtt_problems;
use super::standby_problems::standby_problems;
use super::unfinished_work::unfinished_problems;
use super::version_problems::unfinished_upgrade;
use crate::cluster::drain_wait::WAITING_TO_DRAIN;
use crate::cluster::health::Fault;
use crate::cluster::leader_clock::SLOWDOWN_DIVISOR;
use crate::limits::pressure::reset_level_above;
use quorate_machine::ReplicaCount;
use quorate_types::units::{format_rounded_ms, format_rounded_size};
use quorate_types::{LAG_MAX, Millis};
use quorate_wire::v1::{Group, Node, Problem, Replica, Role, Severity, StatusResponse};
use quorate_wire::v1::{LimitUse, Stall, StallKind};
use std::collections::{BTreeMap, BTreeSet};

/// A group whose log time is further ahead of the nodes' clocks than this is reported. Clocks synchronised by NTP
/// differ by milliseconds, and a leader whose clock is off by more than this transfers leadership.
const TIME_AHEAD_MS_MAX: u64 = 5_000;
/// A certificate that expires within seven days is reported, as in the alert `QuorateCertificateExpires`.
const CERTIFICATE_REMAINING_MS_MIN: u64 = 7 * 24 * 3_600_000;

/// All problems of the cluster, most severe first.
pub(crate) fn problems(status: &StatusResponse, now: Millis) -> Vec<Problem> {
    let step = step_advice(status);
    let of_node =
        |node: &Node| if node.standby { standby_problems(node, step) } else { node_problems(node, step) };
    let mut problems: Vec<Problem> = status.nodes.iter().flat_map(of_node).collect();
    problems.extend(status.nodes.iter().flat_map(|node| data_problems(node, step)));
    problems.extend(status.nodes.iter().filter_map(|node| expiring_certificate(node, now)));
    problems.extend(status.nodes.iter().filter_map(refused_certificate));
    let nodes_by_id: BTreeMap<u64, &Node> = status.nodes.iter().map(|node| (node.id, node)).collect();
    problems.extend(status.groups.iter().flat_map(|group| group_problems(status, group, &nodes_by_id)));
    if status.nodes.iter().any(|node| node.disk_low)
        && let Some(text) = status.describe_largest_backlog()
    {
        let advice = "consume or purge it. `quorate mqtt delete-session` removes a session";
        problems.push(problem(Severity::Notice, "LARGEST_BACKLOG", text, advice));
    }
    problems.extend(too_few_replicas(status));
    problems.extend(definitions_problems(&status.nodes));
    problems.extend(unfinished_upgrade(status));
    problems.extend(uneven_zones(status, &nodes_by_id));
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    problems
}

pub(super) fn problem(severity: Severity, code: &str, text: String, advice: impl Into<String>) -> Problem {
    Problem { severity: severity.into(), code: code.to_owned(), text, advice: advice.into() }
}

/// The advice for all problems of missing nodes, missing data and lost majorities. Only the next step says how to solve them.
pub(super) fn step_advice(status: &StatusResponse) -> &str {
    status.next_step.as_ref().map_or("check the status again in a few seconds", |step| &step.text)
}

/// Reports a node that does not run its groups.
pub(super) fn absence(node: &Node, step: &str) -> Option<Problem> {
    if node.reachable {
        return None;
    }

    let name = match node.peer_address.as_str() {
        "" => format!("node {}", node.id),
        address => format!("node {} at {address}", node.id),
    };
    let (code, text) = if node.data_lost {
        (
            "DATA_LOST",
            format!("{name} has lost its data: it runs with an empty data directory and has not joined yet"),
        )
    } else if !node.not_ready_reason.is_empty() {
        ("NOT_SERVING", format!("{name} does not serve: {}", node.not_ready_reason))
    } else if let Some(ms) = node.since_last_contact_ms {
        ("NODE_DOWN", format!("{name} does not answer, and was last seen {} ago", format_rounded_ms(ms)))
    } else {
        (
            "NODE_DOWN",
            format!("{name} does not answer, and has not been seen since the reporting node started"),
        )
    };

    let is_expected = (node.draining || node.leaving) && !node.data_lost;
    Some(problem(if is_expected { Severity::Notice } else { Severity::Warning }, code, text, step))
}

fn node_problems(node: &Node, step: &str) -> Vec<Problem> {
    let id = node.id;
    let mut problems = Vec::new();
    if node.draining {
        let ends = format_rounded_ms(node.drain_remaining_ms);
        let advice = format!(
            "no action is needed if the node is being restarted; otherwise run `quorate cluster undrain {id}`. The drain expires in {ends}"
        );
        problems.push(problem(Severity::Notice, "DRAINING", format!("node {id} is being drained"), advice));
    }
    if node.leaving {
        let text = format!("node {id} is being removed: its replicas are moving to other nodes");
        let advice = "if possible, keep the node running until it is no longer listed";
        problems.push(problem(Severity::Notice, "LEAVING", text, advice));
    }
    if let Some(fault) = Fault::from_code(&node.fault).filter(|_| !node.data_lost) {
        problems.push(problem(
            Severity::Warning,
            fault.code(),
            format!("node {id} {}", fault.description()),
            fault.advice(),
        ));
    } else if let Some(absence) = absence(node, step) {
        problems.push(absence);
    } else if !["", WAITING_TO_DRAIN].contains(&node.not_ready_reason.as_str()) && !node.draining {
        let text = format!("node {id} is not ready: {}", node.not_ready_reason);
        let advice = "wait if the node has just started; otherwise check its log";
        problems.push(problem(Severity::Warning, "NODE_UNREADY", text, advice));
    }
    if node.disk_low {
        let free = format_rounded_size(node.free_bytes);
        let min = format_rounded_size(node.free_bytes_min);
        let text = format!(
            "node {id} is low on disk space: {free} are free, and its limit (disk_free_bytes_min) is {min}"
        );
        let enough = format_rounded_size(reset_level_above(node.free_bytes_min));
        let advice = format!(
            "consume or purge messages, shorten retention, or give the node a larger disk; until {enough} are free, \
             publishes through this node and to groups that need it are refused"
        );
        problems.push(problem(Severity::Critical, "DISK_LOW", text, advice));
    }
    if node.memory_high {
        let used = format_rounded_size(node.memory_used_bytes);
        let limit = format_rounded_size(node.memory_limit_bytes);
        let text = format!("node {id} uses {used} of memory, and its limit (memory_bytes_max) is {limit}");
        let advice = "publish less, let consumers catch up, or give the node more memory; until then, publishes through this node and to groups that need it are refused";
        problems.push(problem(Severity::Critical, "MEMORY_HIGH", text, advice));
    }
    for vhost in &node.vhosts_over_share {
        let text = format!("virtual host {vhost} has used up its share of the memory of node {id}");
        let advice = "consume or purge its messages, redrive or discard its dead letters, delete queues or bindings, or give the node more memory; until then, its publishes through this node are refused";
        problems.push(problem(Severity::Critical, "SHARE_USED_UP", text, advice));
    }
    problems
}

/// Reports damaged entries and diverged replicas.
pub(super) fn data_problems(node: &Node, step: &str) -> Vec<Problem> {
    let id = node.id;
    let mut problems = Vec::new();

    let repairable = node.damaged_entries.saturating_sub(node.lost_entries);
    if repairable > 0 {
        let text = format!("{repairable} entries are damaged on the disk of node {id}");
        problems.push(problem(Severity::Warning, "LOG_DAMAGED", text, step));
    }
    if node.lost_entries > 0 {
        let text = format!(
            "{} entries are damaged on the disk of node {id}, and no node has a copy: reads of their messages fail",
            node.lost_entries
        );
        problems.push(problem(Severity::Critical, "ENTRIES_LOST", text, step));
    }
    if !node.diverged_groups.is_empty() {
        let text = format!(
            "node {id} has stopped serving groups {}, because its state differs from that of the other replicas",
            join_ids(&node.diverged_groups)
        );
        problems.push(problem(Severity::Critical, "STATE_DIFFERS", text, step));
    }
    problems
}

fn refused_certificate(node: &Node) -> Option<Problem> {
    if node.certificate_error.is_empty() {
        return None;
    }

    let text = format!("node {} still uses its previous certificate: {}", node.id, node.certificate_error);
    let advice = "correct the files before the node restarts, because it cannot start with them";
    Some(problem(Severity::Warning, "CERTIFICATE_REFUSED", text, advice))
}

fn expiring_certificate(node: &Node, now: Millis) -> Option<Problem> {
    let (expires_ms, now_ms) = (node.certificate_expires_at_ms?, now.get());
    let (severity, when) = match expires_ms.saturating_sub(now_ms) {
        0 => (Severity::Critical, format!("expired {} ago", format_rounded_ms(now_ms - expires_ms))),
        CERTIFICATE_REMAINING_MS_MIN.. => return None,
        remaining_ms => (Severity::Warning, format!("expires in {}", format_rounded_ms(remaining_ms))),
    };
    let text = format!("a TLS certificate or CA of node {} {when}", node.id);
    let advice = "find it with `openssl x509 -noout -enddate -in FILE` and replace its files, which the node reloads without a restart. New connections fail while a certificate is expired";
    Some(problem(severity, "CERTIFICATE_EXPIRES", text, advice))
}

fn group_problems(status: &StatusResponse, group: &Group, nodes: &BTreeMap<u64, &Node>) -> Vec<Problem> {
    let name = match group.vhost.as_str() {
        "" => format!("group {} (the system group)", group.id),
        vhost => format!("group {} of virtual host {vhost}", group.id),
    };
    let is_voting_target =
        |replica: &&Replica| replica.is_voting() && group.target_voters.contains(&replica.node);
    let voting = group.replicas.iter().filter(is_voting_target).count();
    let replicas = group.target_voters.len();

    let mut problems = Vec::new();
    if !group.has_majority() {
        let text = format!(
            "{name} has no majority: {} of its {} voters answer, and {} are needed",
            group.running_voters().count(),
            group.current_voters().len(),
            group.majority()
        );
        problems.push(problem(Severity::Critical, "NO_MAJORITY", text, step_advice(status)));
    } else if !group.replicas.iter().any(|replica| replica.role() == Role::Leader) {
        let text = format!("{name} currently has no leader");
        problems.push(problem(Severity::Critical, "NO_LEADER", text, step_advice(status)));
    } else if voting < replicas && !group.moving {
        let missing: Vec<u64> =
            group.target_voters.iter().copied().filter(|node| !has_voting_replica(group, *node)).collect();
        let text = format!(
            "{name} has {voting} of {replicas} replicas (not on {}): it can tolerate {} more failure(s)",
            join_ids(&missing),
            status.spare_voters(group)
        );
        let is_restarting = missing.iter().all(|node| nodes.get(node).is_some_and(|n| n.draining));
        let severity = if is_restarting { Severity::Notice } else { Severity::Warning };
        let advice = "check the group's nodes; a rebuilt replica votes once it has caught up";

        // A node that does not run is one problem, however many groups it has.
        if missing.iter().any(|node| nodes.get(node).is_none_or(|found| found.reachable)) {
            problems.push(problem(severity, "UNDER_REPLICATED", text, advice));
        }
    }
    problems.extend(group.moving.then(|| moving(group, &name)));
    problems.extend(unfinished_problems(group, &name));
    for replica in group.replicas.iter().filter(is_voting_target).filter(|r| r.lag > LAG_MAX) {
        let text = format!("{name} on node {} is {} entries behind", replica.node, replica.lag);
        let advice = "wait if the replica is catching up; otherwise check that node's disk and network";
        problems.push(problem(Severity::Warning, "LAGGING", text, advice));
    }
    if group.time_ahead_ms > TIME_AHEAD_MS_MAX {
        let ahead = format_rounded_ms(group.time_ahead_ms);
        let corrected_in = format_rounded_ms(group.time_ahead_ms.saturating_mul(SLOWDOWN_DIVISOR.into()));
        let text = format!(
            "the time of {name} is {ahead} ahead of the clocks, because the clocks of most nodes were ahead for a while"
        );
        let advice = format!(
            "synchronise the clocks of all nodes with NTP. The group's time corrects itself within {corrected_in}; until then, scheduled messages are delivered {ahead} early, and delays and timeouts last an eighth longer"
        );
        problems.push(problem(Severity::Warning, "TIME_AHEAD", text, advice));
    }
    if !group.dead_letters_full.is_empty() {
        let queues = group.dead_letters_full.join(", ");
        let text = format!(
            "{name}: dead letters are at their limit in {queues}, so these queues drop the oldest or refuse publishes"
        );
        let advice = "fix the consumers and run `quorate redrive QUEUE`, or delete the dead letters with `quorate discard QUEUE`";
        problems.push(problem(Severity::Warning, "DEAD_LETTERS_FULL", text, advice));
    }
    problems.extend(group.stalls.iter().map(|stall| stalled(stall, &name)));
    problems.extend(mqtt_problems(group, &name));
    problems.extend(group.paused_links.iter().map(|link| paused_link(link, &name)));
    problems.extend(group.near_limits.iter().map(|limit| near_limit(limit, &name)));
    problems.extend(state_mismatch(group, &name, step_advice(status)));
    problems
}

fn near_limit(limit: &LimitUse, name: &str) -> Problem {
    let LimitUse { resource, used, max } = limit;
    let text = format!("{name} has {used} {resource}, and the limit is {max}");
    let advice = "no setting raises this limit. Delete what is unused, or split the workload: see docs/operations/limits.md";

    problem(Severity::Warning, "NEAR_LIMIT", text, advice)
}

fn paused_link(link: &quorate_wire::v1::Backlog, name: &str) -> Problem {
    let text =
        format!("{name}: the link {} is paused, and has collected {} message(s)", link.queue, link.messages);
    problem(
        Severity::Notice,
        "LINK_BACKLOG",
        text,
        "its queue grows until you run `quorate link resume` or `quorate link delete`",
    )
}

fn moving(group: &Group, name: &str) -> Problem {
    let text = format!("{name} is moving to nodes {}", join_ids(&group.target_voters));
    let advice = "wait. If the copy does not end, the log of the new node says why";

    problem(Severity::Notice, "MOVING", text, advice)
}

fn stalled(stall: &Stall, group: &str) -> Problem {
    let Stall { queue, destination, .. } = stall;

    let (code, text, advice) = match stall.kind() {
        StallKind::Full => (
            "DEAD_LETTERS_WAITING",
            format!("dead letters of {queue} wait for room in {destination}"),
            "consume from the full queue, or raise its limit",
        ),
        StallKind::Unrouted => (
            "DEAD_LETTERS_WAITING",
            format!("dead letters of {queue} wait for a route from {destination}"),
            "create or bind the missing queue, correct dead-letter-exchange and dead-letter-routing-key, or run `quorate redrive QUEUE`",
        ),
        StallKind::Withheld | StallKind::Unspecified => (
            "MESSAGES_WITHHELD",
            format!("a bug has tried to remove messages of {queue}, so they were kept as dead letters"),
            "report the bug, and run `quorate redrive QUEUE`",
        ),
    };
    problem(Severity::Warning, code, format!("{group}: {text}"), advice)
}

/// Reports the groups that have fewer voters than an operator has chosen, than they had before a recovery, or than a cluster that
/// has grown gives them.
fn too_few_replicas(status: &StatusResponse) -> Option<Problem> {
    let eligible = status.nodes.iter().filter(|node| !node.standby && !node.leaving).count();
    let usual = usize::from(ReplicaCount::default().get());
    let required_of =
        |group: &Group| (group.required_replicas as usize).max(if eligible >= usual { usual } else { 0 });

    let is_short = |group: &&Group| {
        // Otherwise the group has all its nodes, and `UNDER_REPLICATED` names each node that does not vote.
        let is_unplaced = group.moving || group.target_voters.len() < required_of(group);
        is_unplaced && group.current_voters().len() < required_of(group)
    };
    let groups: Vec<&Group> = status.groups.iter().filter(is_short).collect();
    let fewest = groups.iter().map(|group| group.current_voters().len()).min()?;
    let required = groups.iter().copied().map(required_of).max()?;

    let disks = match fewest / 2 + 1 {
        1 => "one disk".to_owned(),
        count => format!("{count} disks"),
    };
    let text =
        format!("{} group(s) have fewer replicas than they should: a confirm means {disks}", groups.len());
    let advice = if eligible < required {
        format!("add nodes with `quorate serve --join` until {required} can vote")
    } else {
        "keep all nodes running, and wait until the new replicas have caught up".to_owned()
    };
    Some(problem(Severity::Warning, "TOO_FEW_REPLICAS", text, advice))
}

fn has_voting_replica(group: &Group, node: u64) -> bool {
    group.replicas.iter().any(|replica| replica.node == node && replica.is_voting())
}

/// Reports replicas that have applied the same entries but have different state hashes.
fn state_mismatch(group: &Group, name: &str, step: &str) -> Option<Problem> {
    let replicas = group.replicas.iter().filter(|replica| replica.applied_index > 0);
    let mut hashes: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for replica in replicas {
        hashes.entry(replica.applied_index).or_default().insert(replica.state_hash);
    }
    let (index, _) = hashes.into_iter().find(|(_, hashes)| hashes.len() > 1)?;
    let text =
        format!("replicas of {name} have different states after entry {index}: this must never happen");
    Some(problem(Severity::Critical, "STATE_DIFFERS", text, step))
}

/// Reports groups that have several replicas in one zone while another zone has none.
fn uneven_zones(status: &StatusResponse, nodes: &BTreeMap<u64, &Node>) -> Option<Problem> {
    let zone = |node: &u64| nodes.get(node).map(|n| n.zone.as_str()).filter(|zone| !zone.is_empty());
    let staying = status.nodes.iter().filter(|node| !node.leaving && !node.standby);
    let all_zones: BTreeSet<&str> =
        staying.map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let is_uneven = |group: &&Group| {
        let used_zones: Vec<&str> = group.target_voters.iter().filter_map(zone).collect();
        let distinct = used_zones.iter().collect::<BTreeSet<_>>().len();
        distinct < used_zones.len() && distinct < all_zones.len()
    };
    let groups: Vec<u64> = status.groups.iter().filter(is_uneven).map(|group| group.id).collect();
    if groups.is_empty() {
        return None;
    }
    let text =
        format!("groups {} have several replicas in one zone, while another has none", join_ids(&groups));
    let advice = "check for nodes that are down: groups are placed on the available nodes";
    Some(problem(Severity::Warning, "ZONES_UNEVEN", text, advice))
}

fn join_ids(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
#[path = "problems_tests.rs"]
mod tests;
