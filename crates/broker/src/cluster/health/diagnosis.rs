//! Decides which fault this node has, from its own symptoms and the reports of the other nodes.

use super::Fault;
use super::disk::DiskSpeed;
use super::late_checks::LateChecks;
use super::peer::Peer;
use super::stalls::Stalls;
use quorate_storage::StorageStats;
use quorate_types::{GroupId, NodeId};
use quorate_wire::peer::HealthReport;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A fault that load can imitate is reported for this long after it was last seen. The node takes over no group in that time.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(20);
/// Only a leader can find that it cannot replicate, and clients wait while it does. So the hold time doubles with each
/// relapse, at most this often: to 21 minutes.
const HOLD_DOUBLINGS_MAX: u32 = 6;

/// The result of one check of this node.
#[derive(Default)]
pub(crate) struct Symptoms {
    pub(crate) storage: StorageStats,
    /// How much later than planned the check ran.
    pub(crate) task_delay: Duration,
    /// How long the whole process has stood still since the previous check.
    pub(crate) pause: Duration,
    /// The groups whose replicas do not keep up with their leaders.
    pub(crate) stalled: BTreeSet<GroupId>,
    /// The virtual hosts' groups in which this node has no vote yet. A first copy applies nothing until it is complete.
    pub(crate) copying: BTreeSet<GroupId>,
    /// A group that this node leads commits nothing, although its followers are healthy.
    pub(crate) cannot_replicate: bool,
    /// Some work has made no progress since the previous check.
    pub(crate) is_waiting: bool,
}

#[derive(Default)]
pub(super) struct Diagnosis {
    pub(super) symptoms: Symptoms,
    pub(super) disk: DiskSpeed,
    pub(super) stalls: Stalls,
    pub(super) late_checks: LateChecks,
    /// The fault that the last check has found.
    pub(super) current: Option<Fault>,
    held: Option<HeldFault>,
}

struct HeldFault {
    fault: Fault,
    until: Instant,
    relapses: u32,
}

impl Diagnosis {
    pub(super) fn update(&mut self, me: NodeId, symptoms: Symptoms, peers: &BTreeMap<NodeId, Peer>) {
        self.disk.measure(&symptoms.storage, median(peers, |report| report.sync_us), symptoms.task_delay);
        self.stalls.measure(&symptoms);
        self.late_checks.measure(&symptoms);
        self.symptoms = symptoms;

        self.current = Fault::ALL.into_iter().find(|fault| self.has(*fault, me.get(), peers));
        if let Some(
            fault @ (Fault::ShortOfCpu | Fault::Slow | Fault::LosesLargePackets | Fault::CannotReplicate),
        ) = self.current
        {
            self.hold(fault);
        }
    }

    /// The fault that the node reports.
    pub(super) fn fault(&self) -> Option<Fault> {
        let held = self.held.as_ref().filter(|held| Instant::now() < held.until).map(|held| held.fault);
        Fault::ALL.into_iter().find(|fault| [self.current, held].contains(&Some(*fault)))
    }

    /// Whether the reported fault has ended. A node that has handed over cannot know whether it could replicate again.
    pub(super) fn is_recovering(&self) -> bool {
        self.current.is_none_or(|fault| fault == Fault::CannotApply)
            && matches!(self.fault(), Some(Fault::ShortOfCpu | Fault::Slow | Fault::LosesLargePackets))
    }

    fn has(&self, fault: Fault, me: u64, peers: &BTreeMap<NodeId, Peer>) -> bool {
        match fault {
            Fault::DiskHangs => self.disk.hangs(),
            // Late timers can imitate all of the later faults. Alone, they only show that the node is busy.
            Fault::ShortOfCpu => {
                let mut later = Fault::ALL.into_iter().skip_while(|other| *other != fault).skip(1);
                self.late_checks.are_frequent() && later.any(|other| self.has(other, me, peers))
            }
            Fault::LosesLargePackets => {
                holds_for_most(peers, |_, report| report.losing_large_packets.contains(&me))
            }
            Fault::Unreachable => holds_for_most(peers, |_, report| report.unreachable.contains(&me)),
            Fault::CannotConnect => holds_for_most(peers, |peer, _| peer.is_unreachable()),
            Fault::Slow => {
                self.disk.is_slow() || self.stalls.is_stuttering(median(peers, |report| report.stalled_us))
            }
            Fault::CannotReplicate => self.symptoms.cannot_replicate,
            Fault::CannotApply => !self.symptoms.stalled.is_subset(&self.symptoms.copying),
        }
    }

    fn hold(&mut self, fault: Fault) {
        let now = Instant::now();
        let relapses = match &self.held {
            Some(held)
                if fault == Fault::CannotReplicate
                    && held.fault == fault
                    && now < held.until + HOLD_TIME * (1 << HOLD_DOUBLINGS_MAX) =>
            {
                held.relapses + u32::from(held.until <= now)
            }
            _ => 0,
        };

        self.held = Some(HeldFault {
            fault,
            until: now + HOLD_TIME * (1 << relapses.min(HOLD_DOUBLINGS_MAX)),
            relapses,
        });
    }
}

/// Whether a condition holds for most of the nodes that report, and for at least two. One bad link does not show which of its
/// ends is at fault. A node that is short of CPU time is no witness.
fn holds_for_most(peers: &BTreeMap<NodeId, Peer>, condition: impl Fn(&Peer, &HealthReport) -> bool) -> bool {
    let reports = peers.values().filter_map(|peer| Some((peer, peer.report()?)));
    let answers =
        Vec::from_iter(reports.map(|(peer, report)| !report.has_late_timers && condition(peer, report)));
    let count = answers.iter().filter(|holds| **holds).count();

    count >= 2 && 2 * count > answers.len()
}

fn median(peers: &BTreeMap<NodeId, Peer>, measurement: fn(&HealthReport) -> u64) -> Option<u64> {
    let mut values = Vec::from_iter(peers.values().filter_map(Peer::report).map(measurement));
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}
