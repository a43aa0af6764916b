//! Derives a cluster's problems, with advice for each, from its status.

use crate::cluster::drain_wait::WAITING_TO_DRAIN;
use crate::cluster::leader_clock::SLOWER_BY;
use quorate_wire::v1::{Group, Node, Problem, Replica, Role, Severity, StatusResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A replica that is more entries behind is more than busy.
const LAG_MAX: u64 = 1_000;
/// Clocks that NTP keeps differ by milliseconds. A leader whose clock is further off than this hands over.
const TIME_AHEAD_MS_MAX: u64 = 5_000;

/// All of it, the worst first.
#[must_use]
pub(crate) fn problems(status: &StatusResponse) -> Vec<Problem> {
    if status.nodes.is_empty() {
        let text =
            format!("node {} has no data yet, so it does not know the state of its cluster", status.node);
        let advice = "ask each other node with `quorate cluster status --nodes ADDRESS`. A node that still has its data says what helps";
        return vec![problem(Severity::Critical, "NOT_JOINED", text, advice)];
    }
    let mut found = Vec::new();
    for node in &status.nodes {
        found.extend(of_node(node));
    }
    let known: BTreeMap<u64, &Node> = status.nodes.iter().map(|node| (node.id, node)).collect();
    for group in &status.groups {
        found.extend(of_group(group, &known));
    }
    found.extend(versions(status));
    found.extend(zones(status, &known));
    found.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    found
}

fn problem(severity: Severity, code: &str, text: String, advice: impl Into<String>) -> Problem {
    Problem { severity: severity.into(), code: code.to_owned(), text, advice: advice.into() }
}

fn of_node(node: &Node) -> Vec<Problem> {
    let id = node.id;
    let mut found = Vec::new();
    if node.draining {
        let ends = humane(node.drain_ends_ms);
        let advice = format!(
            "nothing, if it is being restarted; else `quorate cluster undrain {id}`. Its slot ends by itself in {ends}"
        );
        found.push(problem(Severity::Notice, "DRAINING", format!("node {id} is being drained"), advice));
    }
    if node.leaving {
        let text = format!("node {id} is being removed: what it has goes to others");
        let advice = "let it run until it is not listed any more, if it still can";
        found.push(problem(Severity::Notice, "LEAVING", text, advice));
    }
    if node.data_lost {
        let text = format!(
            "node {id} at {} has lost its data: it runs with an empty data directory and has not joined yet",
            node.peer_address
        );
        let advice = "wait: it gets everything from the other nodes as soon as a majority of them works";
        found.push(problem(Severity::Warning, "DATA_LOST", text, advice));
    } else if !node.reachable {
        let since = node.silent_ms.map_or_else(
            || "and was not heard of since the answering node started".to_owned(),
            |ms| format!("and was last heard of {} ago", humane(ms)),
        );
        let text = format!("node {id} at {} does not answer, {since}", node.peer_address);
        let advice = format!(
            "start it, or see to its network; if it is lost, start a new node with --join and `quorate cluster replace {id} NEW`"
        );
        let expected = node.draining || node.leaving;
        let severity = if expected { Severity::Notice } else { Severity::Warning };
        found.push(problem(severity, "NODE_DOWN", text, advice));
    } else if !["", WAITING_TO_DRAIN].contains(&node.unready.as_str()) && !node.draining {
        let text = format!("node {id} does not serve: {}", node.unready);
        let advice = "wait, if it has just started; else look at its log";
        found.push(problem(Severity::Warning, "NODE_UNREADY", text, advice));
    }
    if node.disk_low {
        let text = format!("the disk of node {id} is low: {} MB are free", node.free_bytes / 1_000_000);
        let advice = "consume or purge what is stored, shorten retention, or give the node a larger disk; publishes through it, and to groups that need it, are refused meanwhile";
        found.push(problem(Severity::Critical, "DISK_LOW", text, advice));
    }
    if node.damaged_entries > 0 {
        let text = format!("{} entries are damaged on the disk of node {id}", node.damaged_entries);
        let advice = "start all other nodes: each may have the entries, and repairs them. Then see to the disk of this node";
        found.push(problem(Severity::Warning, "LOG_DAMAGED", text, advice));
    }
    if node.memory_high {
        let (used, limit) = (node.memory_used_bytes / 1_000_000, node.memory_limit_bytes / 1_000_000);
        let text = format!("node {id} uses {used} MB of the {limit} MB of memory that it may");
        let advice = "publish less, let consumers catch up, or give the node more memory; publishes through it, and to groups that need it, are refused meanwhile";
        found.push(problem(Severity::Critical, "MEMORY_HIGH", text, advice));
    }
    found
}

fn of_group(group: &Group, nodes: &BTreeMap<u64, &Node>) -> Vec<Problem> {
    let name = match group.namespace.as_str() {
        "" => format!("group {} (the system's)", group.id),
        namespace => format!("group {} of namespace {namespace}", group.id),
    };
    let wanted = |replica: &&Replica| group.wanted.contains(&replica.node);
    let voting = group.replicas.iter().filter(wanted).filter(votes).count();
    let (replicas, majority) = (group.wanted.len(), group.wanted.len() / 2 + 1);
    let mut found = Vec::new();
    if voting < majority {
        let text = format!(
            "{name} has no majority: {voting} of its {replicas} voters answer, and {majority} are needed; what it holds is neither lost nor served"
        );
        found.push(problem(Severity::Critical, "NO_MAJORITY", text, without_majority(group, nodes)));
    } else if !group.replicas.iter().any(|replica| replica.role() == Role::Leader) {
        let text = format!("{name} has no leader at this moment");
        let advice = "ask again in some seconds; if it stays so, look at the logs of its nodes";
        found.push(problem(Severity::Critical, "NO_LEADER", text, advice));
    } else if voting < replicas && !group.moving {
        let missing: Vec<u64> = group.wanted.iter().copied().filter(|node| !has(group, *node)).collect();
        let text = format!(
            "{name} has {voting} of {replicas} replicas (not on {}): it bears {} more losses",
            list(&missing),
            voting - majority
        );
        let restarting = missing.iter().all(|node| nodes.get(node).is_some_and(|n| n.draining));
        let severity = if restarting { Severity::Notice } else { Severity::Warning };
        let advice = "see to its nodes; a replica that is built anew votes when it has caught up";
        found.push(problem(severity, "UNDER_REPLICATED", text, advice));
    }
    if group.moving {
        let text = format!("{name} moves to nodes {}", list(&group.wanted));
        found.push(problem(Severity::Notice, "MOVING", text, "nothing: it goes on by itself"));
    }
    for replica in group.replicas.iter().filter(wanted).filter(votes).filter(|r| r.lag > LAG_MAX) {
        let text = format!("{name} on node {} is {} entries behind", replica.node, replica.lag);
        let advice = "wait, if it catches up; else look at that node's disk and network";
        found.push(problem(Severity::Warning, "LAGGING", text, advice));
    }
    if group.time_ahead_ms > TIME_AHEAD_MS_MAX {
        let (ahead, gone) =
            (humane(group.time_ahead_ms), humane(group.time_ahead_ms.saturating_mul(SLOWER_BY.into())));
        let text = format!(
            "the time of {name} is {ahead} ahead of the clocks, because the clocks of most nodes were ahead for a while"
        );
        let advice = format!(
            "set the clocks of all nodes by NTP. The group catches up by itself within {gone}; until then, messages with a delivery time come {ahead} early, and delays and timeouts last an eighth longer"
        );
        found.push(problem(Severity::Warning, "TIME_AHEAD", text, advice));
    }
    if !group.dead_letters_full.is_empty() {
        let subscriptions = group.dead_letters_full.join(", ");
        let text = format!(
            "{name}: dead letters are at their limit in {subscriptions}; messages that fail there return to the queue and are delivered again, and subscriptions that dead-letter expired or overflowing messages refuse publishes"
        );
        let advice = "repair the consumers, then `quorate redrive SUBSCRIPTION`, or delete them with `quorate discard SUBSCRIPTION`";
        found.push(problem(Severity::Warning, "DEAD_LETTERS_FULL", text, advice));
    }
    found.extend(differs(group, &name));
    found
}

/// What helps a group that has no majority: as long as enough of its data exists, the nodes that have it must be started. Only if most
/// of the data is lost, the rest is all that is left.
fn without_majority(group: &Group, nodes: &BTreeMap<u64, &Node>) -> String {
    let has_lost = |node: &u64| nodes.get(node).is_some_and(|node| node.data_lost);
    let (lost, rest): (Vec<u64>, Vec<u64>) = group.wanted.iter().copied().partition(has_lost);
    if rest.len() > group.wanted.len() / 2 {
        let away: Vec<u64> = rest.into_iter().filter(|node| !has(group, *node)).collect();
        return format!("start its nodes {} again, with their data", list(&away));
    }
    let last_resort = match rest.as_slice() {
        [] => "restore a backup".to_owned(),
        rest => format!("stop node {}, and run `quorate cluster recover` there", list(rest)),
    };
    format!(
        "if the data of nodes {} still exists somewhere, stop these nodes and start them with it. If it is lost for good, {last_resort}: see docs/operations.md",
        list(&lost)
    )
}

fn has(group: &Group, node: u64) -> bool {
    group.replicas.iter().filter(votes).any(|replica| replica.node == node)
}

fn votes(replica: &&Replica) -> bool {
    matches!(replica.role(), Role::Leader | Role::Follower | Role::Candidate)
}

/// Replicas that applied equally much are equal.
fn differs(group: &Group, name: &str) -> Option<Problem> {
    let known = group.replicas.iter().filter(|replica| replica.applied_index > 0);
    let mut hashes: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for replica in known {
        hashes.entry(replica.applied_index).or_default().insert(replica.state_hash);
    }
    let (index, _) = hashes.into_iter().find(|(_, hashes)| hashes.len() > 1)?;
    let text =
        format!("replicas of {name} have different states after entry {index}: that must never happen");
    let advice = "stop the node that differs from the others, set its data directory aside, start it again, and report this with both";
    Some(problem(Severity::Critical, "STATE_DIFFERS", text, advice))
}

fn versions(status: &StatusResponse) -> Option<Problem> {
    let reachable = || status.nodes.iter().filter(|node| node.reachable);
    let versions: BTreeSet<(&str, u32)> =
        reachable().map(|node| (node.version.as_str(), node.machine_version)).collect();
    if versions.len() < 2 {
        return None;
    }
    let each: Vec<String> = reachable()
        .map(|node| format!("node {}: {} (machine {})", node.id, node.version, node.machine_version))
        .collect();
    let text = format!("the nodes run different versions: {}", each.join(", "));
    let advice = "go on with the upgrade: what only the newer one can do is refused until then";
    Some(problem(Severity::Notice, "VERSIONS_MIXED", text, advice))
}

/// A group that has two replicas in one zone, while another zone has none.
fn zones(status: &StatusResponse, nodes: &BTreeMap<u64, &Node>) -> Option<Problem> {
    let zone = |node: &u64| nodes.get(node).map(|n| n.zone.as_str()).filter(|zone| !zone.is_empty());
    let staying = status.nodes.iter().filter(|node| !node.leaving);
    let all: BTreeSet<&str> =
        staying.map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let uneven = |group: &&Group| {
        let used: Vec<&str> = group.wanted.iter().filter_map(zone).collect();
        let distinct = used.iter().collect::<BTreeSet<_>>().len();
        distinct < used.len() && distinct < all.len()
    };
    let groups: Vec<u64> = status.groups.iter().filter(uneven).map(|group| group.id).collect();
    if groups.is_empty() {
        return None;
    }
    let text = format!("groups {} have several replicas in one zone, while another has none", list(&groups));
    let advice = "see to nodes that are down: groups go where they can. Voters of group 0 stay until one of them is replaced";
    Some(problem(Severity::Warning, "ZONES_UNEVEN", text, advice))
}

fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

fn humane(ms: u64) -> String {
    let seconds = Duration::from_millis(ms).as_secs();
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
#[path = "problems_tests.rs"]
mod tests;
