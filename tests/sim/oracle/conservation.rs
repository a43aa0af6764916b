//! Invariant: every message routed to a queue is in exactly one state, and the queue's counters on every
//! node agree with what the clients saw.

use super::Violation;
use super::history::Queue;
use quorate_consensus::Group;
use quorate_machine::{Machine, MessageCounters};

const NAME: &str = "conservation";

/// Runs the state machine's cheap consistency checks on one replica. Called periodically during a run.
pub(super) fn check_replica_quickly(node: &str, group: &Group) -> Result<(), Violation> {
    check_state_machine(node, group, Machine::violations)
}

/// Runs all of the state machine's consistency checks on one replica.
pub(crate) fn check_replica(node: &str, group: &Group) -> Result<(), Violation> {
    check_state_machine(node, group, Machine::check)
}

fn check_state_machine(
    node: &str,
    group: &Group,
    rules: impl Fn(&Machine) -> Vec<quorate_machine::Violation>,
) -> Result<(), Violation> {
    let found = group.read(|machine| rules(machine));
    match found.first() {
        None => Ok(()),
        Some(violation) => Err(Violation::new(NAME, format!("{node}: group {}: {violation}", group.id()))),
    }
}

/// Compares a node's counters for a drained queue with the history.
pub(super) fn check_drained(node: &str, queue: &Queue, counters: &MessageCounters) -> Result<(), Violation> {
    let name = &queue.name;
    let failed = counters.dropped + counters.dead_lettered + counters.dead;
    let finished = counters.acked + counters.purged + counters.expired + failed;
    if finished != counters.routed {
        return Err(Violation::new(NAME, format!("{node}: {name} is drained, but has {counters:?}")));
    }
    let delivered = queue.delivered.len() as u64;
    // An attempt counts as soon as the message may have been sent, so a dead letter may never have been delivered.
    let dead_lettered = if queue.limits_attempts { counters.dead_lettered + counters.dead } else { 0 };
    let evicted = if queue.evicts { failed } else { 0 };
    let dead_lettered = dead_lettered.max(evicted);
    let must_deliver_all = !queue.purged && !queue.limits_attempts && !queue.evicts;
    if delivered + counters.purged + dead_lettered < counters.routed
        || (must_deliver_all && delivered != counters.routed)
    {
        let detail = format!("{node}: {name} delivered {delivered} messages, but has {counters:?}");
        return Err(Violation::new(NAME, detail));
    }
    // The counters include every confirmed settlement, and possibly some whose response was lost.
    let settled = queue.final_attempts.len() as u64;
    if settled > counters.acked + failed {
        let detail = format!("{node}: {name} confirmed {settled} settlements, but has {counters:?}");
        return Err(Violation::new(NAME, detail));
    }
    Ok(())
}

/// Checks a queue whose consumers publish a result in the same commit as each ack: the number of results must
/// equal the number of acks.
pub(super) fn check_results(
    node: &str,
    queue: &Queue,
    counters: &MessageCounters,
    results: Option<u64>,
) -> Result<(), Violation> {
    if results == Some(counters.acked) {
        return Ok(());
    }
    let detail =
        format!("{node}: {} has {} acked messages, but {results:?} results", queue.name, counters.acked);
    Err(Violation::new("exactly_once", detail))
}
