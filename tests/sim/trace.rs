//! The trace of a run: readable event lines, and a hash for checking determinism.
//!
//! The hash covers simulated time, every byte on every connection, the Raft facts that replicas report, and the steps
//! of the workload and the faults. Two runs with the same hash behaved identically.

use crate::determinism;
use quorate_types::simulation::Fact;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use xxhash_rust::xxh3::Xxh3Default;

/// Number of lines retained for a failure report.
const RETAINED_LINES: usize = 60;

struct Trace {
    hash: Xxh3Default,
    last: VecDeque<String>,
    /// Print each line immediately.
    print: bool,
}

thread_local! {
    static TRACE: RefCell<Option<Trace>> = const { RefCell::new(None) };
}

/// Starts the trace of a simulation on this thread. With `print`, every line is also written to standard output.
pub(crate) fn start(print: bool) {
    TRACE.set(Some(Trace { hash: Xxh3Default::new(), last: VecDeque::new(), print }));
}

/// Adds bytes and the current time to the hash.
pub(crate) fn bytes(bytes: &[u8]) {
    TRACE.with_borrow_mut(|trace| {
        if let Some(trace) = trace {
            trace.hash.update(&determinism::elapsed().as_micros().to_le_bytes());
            trace.hash.update(bytes);
        }
    });
}

/// Adds a number to the hash, for events that have no line.
pub(crate) fn number(number: u64) {
    bytes(&number.to_le_bytes());
}

/// Traces a fact that a node reported.
pub(crate) fn fact(fact: &Fact) {
    match *fact {
        Fact::Appended { voter, group, id, digest } => {
            [1, voter.node.get(), group.get(), id.term, id.index, digest].into_iter().for_each(number);
            detail(format_args!("{voter} appends {id} of group {group}"));
        }
        Fact::Applied { voter, group, id, state } => {
            [2, voter.node.get(), group.get(), id.index, state].into_iter().for_each(number);
            detail(format_args!("{voter} applies {id} of group {group}"));
        }
        // These facts follow from the applied entries and the network traffic, which are already hashed.
        Fact::Leased { .. } | Fact::Evicted { .. } | Fact::Stored { .. } | Fact::HeartbeatReceived { .. } => {
        }
        Fact::NodeExpiring { by, group, node } => {
            line(format_args!("node {by} expires node {node} in group {group}"))
        }
        Fact::GivingUp { group, node, .. } => line(format_args!("group {group} moves away from node {node}")),
        Fact::Truncated { voter, group, last } => {
            line(format_args!("{voter} truncates the log of group {group} after {last:?}"));
        }
        Fact::Installed { voter, group, last, .. } => {
            line(format_args!("{voter} installs a snapshot of group {group} up to {last}"));
        }
        Fact::Recovered { voter, group, purged, last } => {
            detail(format_args!("{voter} recovers group {group}: purged {purged:?}, last {last:?}"));
        }
        Fact::Voted { voter, group, term, candidate } => {
            line(format_args!("{voter} votes for {candidate} in term {term} of group {group}"));
        }
        Fact::Leading { voter, group, term } => {
            line(format_args!("{voter} leads group {group} in term {term}"));
        }
    }
}

/// Records an event line: hashes it and retains it for the failure report.
pub(crate) fn line(text: fmt::Arguments<'_>) {
    TRACE.with_borrow_mut(|trace| {
        let Some(trace) = trace else { return };
        let at = determinism::elapsed();
        let line = format!("{:>4}.{:03} {text}", at.as_secs(), at.subsec_millis());
        trace.hash.update(line.as_bytes());
        if trace.print {
            println!("{line}");
        }
        if trace.last.len() == RETAINED_LINES {
            trace.last.pop_front();
        }
        trace.last.push_back(line);
    });
}

/// Prints a verbose event if the trace is being printed. The line is not hashed or retained.
pub(crate) fn detail(text: fmt::Arguments<'_>) {
    TRACE.with_borrow(|trace| {
        if trace.as_ref().is_some_and(|trace| trace.print) {
            let at = determinism::elapsed();
            println!("{:>4}.{:03} · {text}", at.as_secs(), at.subsec_millis());
        }
    });
}

/// Ends the trace and returns its hash and its last lines.
pub(crate) fn finish() -> (u64, Vec<String>) {
    let trace = TRACE.take();
    trace.map_or((0, Vec::new()), |trace| (trace.hash.digest(), trace.last.into()))
}
