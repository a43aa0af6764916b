//! The end of a run: detects when the cluster is idle, and runs the checks that need an idle cluster.
//!
//! The cluster is *idle* when all nodes are ready, every publish has an outcome, all queues are drained, no
//! temporary queue is left, and all replicas have applied the same entries.

use super::dead_letters::{self, MessageSet};
use super::{Oracle, backlog, conservation, forwarding, lost, order, replicas};
use crate::cluster::{Cluster, DEFAULT_GROUP, ProcessState};
use quorate_consensus::Group;
use quorate_machine::{Machine, MessageCounters, VhostState};
use quorate_types::{QueueName, TopicName};

/// Describes why the cluster is not idle yet, or returns `None` if it is. The liveness check requires `None` within a
/// time limit.
pub(crate) fn pending_work(cluster: &Cluster, oracle: &Oracle) -> Option<String> {
    for node in cluster.active() {
        if node.process() != ProcessState::Up {
            return Some(format!("{} is not running", node.host));
        }
        if let Some(why) = node.unready_reason() {
            return Some(format!("{}: {why}", node.host));
        }
    }
    if let Some(step) = &oracle.mixture_step {
        return Some(format!("the mixture {step}"));
    }
    let pending = oracle.history.messages.iter().find(|(_, m)| m.outcome.is_none());
    if let Some((uid, _)) = pending {
        return Some(format!("message {} has no outcome yet", uid.0));
    }
    for (queue, node, counters) in queue_counters(cluster, oracle) {
        if counters.ready + counters.leased + counters.delayed > 0 {
            return Some(format!("{node}: {queue} is not drained: {counters:?}"));
        }
    }
    let queues = read_default_vhost(cluster, |vhost| {
        let links = || oracle.links.pending_work(vhost);
        oracle.queues.pending_work(vhost).or_else(links).or_else(|| oracle.mqtt.pending_work(vhost))
    });
    queues
        .into_iter()
        .flatten()
        .next()
        .or_else(|| replicas::check_converged(&replicas_by_node(cluster)).err())
        .or_else(|| {
            let mut groups = replicas_by_node(cluster).into_iter().flat_map(|(_, groups)| groups);
            groups.find_map(|group| {
                group.read(|machine| super::fates::pending_work(machine.vhost()?, &machine.live_blocks()))
            })
        })
}

/// Checks the invariants that must hold in an idle cluster.
pub(crate) fn check(cluster: &Cluster, oracle: &mut Oracle) {
    for (node, groups) in replicas_by_node(cluster) {
        for group in groups {
            oracle.check(conservation::check_replica(&node, &group));
        }
    }
    oracle.check(replicas::check_same_rows(&replicas_by_node(cluster)));
    oracle.check(order::check_final(&oracle.history));
    oracle.check(forwarding::check_final(&oracle.history));
    oracle.check(oracle.mqtt.check_final());
    for result in read_default_vhost(cluster, |vhost| oracle.queues.check_final(&oracle.history, vhost)) {
        oracle.check(result);
    }
    let letters = dead_or_evicted_messages(cluster, oracle);
    oracle.check(lost::check_final(&oracle.history, &letters));
    for (name, node, counters) in queue_counters(cluster, oracle) {
        let queue = oracle.history.queues.values().find(|s| s.name == name).cloned();
        if let Some(queue) = queue {
            oracle.check(conservation::check_drained(&node, &queue, &counters));
            if let Some(results) = queue.results {
                let topic = oracle.history.topics.get(&results).cloned().unwrap_or_default();
                let stored = stored_count(cluster, &node, &topic);
                oracle.check(conservation::check_results(&node, &queue, &counters, stored));
            }
        }
    }
}

/// Calls `read` for each replica of the virtual host `/`.
fn read_default_vhost<T>(cluster: &Cluster, read: impl Fn(&VhostState) -> T) -> Vec<T> {
    let groups = replicas_by_node(cluster).into_iter().flat_map(|(_, groups)| groups);
    let replicas = groups.filter(|group| group.id() == DEFAULT_GROUP);
    replicas.filter_map(|group| group.read(|machine| machine.vhost().map(&read))).collect()
}

/// Number of messages ever stored in a topic, according to one node.
fn stored_count(cluster: &Cluster, node: &str, topic: &str) -> Option<u64> {
    let topic = TopicName::parse(topic).ok()?;
    let groups = replicas_by_node(cluster).into_iter().find(|(name, _)| name == node)?.1;
    groups.iter().find_map(|group| group.read(|m| Some(m.vhost()?.topic(&topic)?.next_offset)))
}

/// Checks the dead letters of every replica, and returns all messages that were dead-lettered or evicted.
fn dead_or_evicted_messages(cluster: &Cluster, oracle: &mut Oracle) -> MessageSet {
    let mut found = MessageSet::new();
    for (node, groups) in replicas_by_node(cluster) {
        for group in groups {
            let check_replica =
                |m: &Machine| m.vhost().map(|s| dead_letters::check_replica(&node, &oracle.history, s));
            match group.read(check_replica) {
                Some(Ok(letters)) => {
                    found.extend(letters);
                    let evicted =
                        |m: &Machine| m.vhost().map(|s| backlog::evicted_messages(&oracle.history, s));
                    found.extend(group.read(evicted).unwrap_or_default());
                }
                Some(Err(violation)) => oracle.report(violation),
                None => {}
            }
        }
    }
    found
}

fn replicas_by_node(cluster: &Cluster) -> Vec<(String, Vec<Group>)> {
    cluster.active().map(|n| (n.host.clone(), n.groups())).collect()
}

/// The name, node and counters of every queue that is known to exist, for every node.
fn queue_counters(cluster: &Cluster, oracle: &Oracle) -> Vec<(String, String, MessageCounters)> {
    let existing = oracle.history.queues.values().filter(|s| s.bound_at.is_some() && !s.deleted);
    let names: Vec<String> = existing.map(|s| s.name.clone()).collect();
    let mut found = Vec::new();
    for (node, groups) in replicas_by_node(cluster) {
        for name in &names {
            let Ok(parsed) = QueueName::parse(name) else { continue };
            let view = |group: &Group| group.read(|m| m.vhost()?.queue(&parsed));
            // Treat a queue as not drained if it is missing, which would hide lost messages, or if it is still
            // backfilling.
            let not_drained = MessageCounters { ready: 1, ..MessageCounters::default() };
            let view = groups.iter().find_map(view).filter(|view| view.backfills.is_empty());
            let counters = view.map_or(not_drained, |view| view.stats.counters);
            found.push((name.clone(), node.clone(), counters));
        }
    }
    found
}
