//! The health of the nodes, judged by their progress (`docs/decisions/23-failing-nodes.md`).
//!
//! Every heartbeat and every answer carries the sender's observations, so a node learns them even if its links work in only one
//! direction. Each node derives its own [`Fault`] from them, and reports that too.

mod diagnosis;
mod disk;
mod fault;
mod late_checks;
mod peer;
mod stalls;
#[cfg(test)]
mod tests;

pub(crate) use diagnosis::Symptoms;
pub(crate) use fault::Fault;

use diagnosis::Diagnosis;
use parking_lot::Mutex;
use peer::Peer;
use quorate_types::{GroupId, NodeId, simulation};
use quorate_wire::peer::HealthReport;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A node that only seems to have exited has this long to send a heartbeat, or else to close its clients.
pub(crate) const EXIT_GRACE: Duration = Duration::from_millis(300);
/// A refusing port shows an exit only within this time after the connection of the watch has closed.
pub(crate) const PORT_CHECK_TIME_MAX: Duration = Duration::from_secs(1);

/// This node's knowledge of its own health and that of the others. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Health {
    me: NodeId,
    state: Arc<Mutex<State>>,
    news_at: watch::Sender<Instant>,
}

#[derive(Default)]
struct State {
    peers: BTreeMap<NodeId, Peer>,
    diagnosis: Diagnosis,
    /// The report as of the last news, without its measurement.
    announced: HealthReport,
}

impl Health {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { me, state: Arc::default(), news_at: watch::Sender::new(Instant::now()) }
    }

    /// Watches when this node last had something to tell the others at once.
    pub(crate) fn news(&self) -> watch::Receiver<Instant> {
        self.news_at.subscribe()
    }

    /// Makes this node send heartbeats now.
    pub(crate) fn announce(&self) {
        self.news_at.send_replace(Instant::now());
    }

    /// The content of this node's heartbeats and answers.
    pub(crate) fn own_report(&self) -> HealthReport {
        self.state.lock().report()
    }

    /// The last report of another node, unless it is outdated.
    pub(crate) fn report_of(&self, node: NodeId) -> Option<HealthReport> {
        self.state.lock().peers.get(&node)?.report().cloned()
    }

    /// Whether the report of any node, including this one, meets a condition.
    pub(crate) fn is_reported(&self, condition: fn(&HealthReport) -> bool) -> bool {
        let state = self.state.lock();
        state.peers.values().filter_map(Peer::report).chain([&state.announced]).any(condition)
    }

    pub(crate) fn fault_of(&self, node: NodeId) -> Option<Fault> {
        if node == self.me {
            self.state.lock().diagnosis.fault()
        } else {
            Fault::from_code(&self.report_of(node)?.fault)
        }
    }

    /// Whether the clients of a group should leave this node.
    pub(crate) fn is_stalled(&self, group: GroupId) -> bool {
        let diagnosis = &self.state.lock().diagnosis;
        let is_stalled = diagnosis.current.is_some_and(Fault::stops_clients)
            || diagnosis.symptoms.stalled.contains(&group);

        is_stalled && !simulation::bug_enabled("a stalled replica keeps its clients")
    }

    /// When this node saw the process of `node` end, if the node has shown no sign of life since then.
    pub(crate) fn exited_at(&self, node: NodeId) -> Option<Instant> {
        self.state.lock().peers.get(&node)?.exited_at
    }

    /// Whether the process of `node` has ended according to this node and to a majority of a group's voters.
    pub(crate) fn is_exit_confirmed(&self, node: NodeId, voters: &[NodeId]) -> bool {
        let witnesses = voters.iter().filter(|voter| {
            **voter == self.me
                || self.report_of(**voter).is_some_and(|report| report.exited.contains(&node.get()))
        });

        let is_witness = self.state.lock().peers.get(&node).is_some_and(Peer::has_exited);
        is_witness && 2 * witnesses.count() > voters.len()
    }

    /// Whether a majority of a group's voters may think that this node has exited, and have answered no heartbeat for `time`.
    pub(crate) fn is_suspected_for(&self, time: Duration, voters: impl FnOnce() -> Vec<NodeId>) -> bool {
        let peers = &self.state.lock().peers;
        if peers.values().all(|peer| peer.suspects_since().is_none()) {
            return false;
        }

        let voters = voters();
        let suspicions = voters.iter().filter_map(|voter| peers.get(voter)?.suspects_since());

        2 * suspicions.filter(|since| since.elapsed() >= time).count() > voters.len()
    }

    pub(crate) fn record_heartbeat(&self, node: NodeId, report: HealthReport) {
        self.observe(node, |peer| peer.record_heartbeat(report));
    }

    pub(crate) fn record_answer(&self, node: NodeId, report: HealthReport) {
        self.observe(node, |peer| {
            peer.record_answer(report);
            peer.record_sign_of_life();
        });
    }

    /// Records any call from another node.
    pub(crate) fn record_call(&self, node: NodeId) {
        if self.exited_at(node).is_some() {
            self.observe(node, Peer::record_sign_of_life);
        }
    }

    /// Records that the process of `node` seems to have ended. Only a call or an answer refutes that.
    pub(crate) fn record_exit(&self, node: NodeId) {
        self.observe(node, |peer| peer.exited_at = Some(Instant::now()));
        self.announce();
    }

    /// Records the end of the connection on which `node` has watched this process.
    pub(crate) fn record_closed_watch(&self, node: NodeId) {
        if let Some(peer) = self.state.lock().peers.get_mut(&node) {
            peer.record_closed_watch();
        }
        self.announce();
    }

    /// Forgets a node that was removed or replaced.
    pub(crate) fn forget(&self, node: NodeId) {
        self.state.lock().peers.remove(&node);
    }

    pub(crate) fn set_loses_large_packets(&self, node: NodeId, loses: bool) {
        self.observe(node, |peer| peer.loses_large_packets = loses);
    }

    /// Decides again which fault this node has.
    pub(crate) fn diagnose(&self, symptoms: Symptoms) {
        let state = &mut *self.state.lock();
        state.diagnosis.update(self.me, symptoms, &state.peers);
        self.announce_changes(state);
    }

    fn observe(&self, node: NodeId, change: impl FnOnce(&mut Peer)) {
        let state = &mut *self.state.lock();
        change(state.peers.entry(node).or_default());
        self.announce_changes(state);
    }

    fn announce_changes(&self, state: &mut State) {
        let report = HealthReport { sync_us: 0, stalled_us: 0, ..state.report() };
        if report == state.announced {
            return;
        }

        if report.fault != state.announced.fault {
            match Fault::from_code(&report.fault) {
                Some(fault) => tracing::warn!(fault = fault.code(), "this node {}", fault.description()),
                None => tracing::info!(fault = state.announced.fault, "this node has recovered"),
            }
        }
        state.announced = report;
        self.announce();
    }
}

impl State {
    fn report(&self) -> HealthReport {
        HealthReport {
            fault: self.diagnosis.fault().map(Fault::code).unwrap_or_default().to_owned(),
            exited: self.nodes_where(Peer::has_exited),
            unreachable: self.nodes_where(Peer::is_unreachable),
            losing_large_packets: self.nodes_where(|peer| peer.loses_large_packets),
            sync_us: self.diagnosis.disk.sync_us(),
            stalled_us: self.diagnosis.stalls.total_us(),
            is_waiting: self.diagnosis.symptoms.is_waiting,
            doubts_disk: self.diagnosis.disk.is_in_doubt(),
            has_late_timers: self.diagnosis.late_checks.are_frequent(),
            is_recovering: self.diagnosis.is_recovering(),
        }
    }

    fn nodes_where(&self, condition: fn(&Peer) -> bool) -> Vec<u64> {
        self.peers.iter().filter(|(_, peer)| condition(peer)).map(|(node, _)| node.get()).collect()
    }
}
