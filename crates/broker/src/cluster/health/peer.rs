//! This node's observations of one other node.

use super::{EXIT_GRACE, PORT_CHECK_TIME_MAX};
use quorate_wire::peer::HealthReport;
use std::time::Duration;
use tokio::time::Instant;

/// A report is used for this long. Each second, one arrives with a heartbeat and one with an answer.
const REPORT_LIFETIME: Duration = Duration::from_millis(2_500);
/// A node is unreachable if its heartbeats arrive for this long while it answers none. It is asked every second.
const UNANSWERED_MAX: Duration = Duration::from_millis(1_500);
/// A call that a process sent before it exited arrives within this time. Such a call only starts the grace time again.
const LAST_CALL_DELAY_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Peer {
    report: Option<(HealthReport, Instant)>,
    /// The node's heartbeats since its last answer.
    unanswered: Option<Heartbeats>,
    pub(super) loses_large_packets: bool,
    /// When the node's process seemed to end.
    pub(super) exited_at: Option<Instant>,
    last_seen_at: Option<Instant>,
    suspicion: Option<Suspicion>,
}

/// The node's watch of this process has closed. If a proxy has failed, the node takes that for an exit.
struct Suspicion {
    closed_at: Instant,
    /// The time of the close, or of the node's last answer after it.
    since: Instant,
}

struct Heartbeats {
    first_at: Instant,
    last_at: Instant,
}

impl Peer {
    pub(super) fn record_heartbeat(&mut self, report: HealthReport) {
        let now = Instant::now();
        let earlier = self.unanswered.take().filter(|earlier| earlier.last_at.elapsed() < REPORT_LIFETIME);

        self.unanswered =
            Some(Heartbeats { first_at: earlier.map_or(now, |earlier| earlier.first_at), last_at: now });
        self.report = Some((report, now));
    }

    pub(super) fn record_answer(&mut self, report: HealthReport) {
        self.unanswered = None;
        self.report = Some((report, Instant::now()));

        // An earlier answer settles nothing, because the node may still be checking the port.
        self.suspicion.take_if(|suspicion| suspicion.closed_at.elapsed() > PORT_CHECK_TIME_MAX + EXIT_GRACE);
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.since = Instant::now();
        }
    }

    pub(super) fn record_closed_watch(&mut self) {
        let now = Instant::now();
        self.suspicion = Some(Suspicion { closed_at: now, since: self.suspects_since().unwrap_or(now) });
    }

    pub(super) fn suspects_since(&self) -> Option<Instant> {
        self.suspicion.as_ref().map(|suspicion| suspicion.since)
    }

    pub(super) fn record_sign_of_life(&mut self) {
        self.exited_at.take_if(|at| at.elapsed() > LAST_CALL_DELAY_MAX);
        self.last_seen_at = Some(Instant::now());
    }

    /// Whether the process seems to have ended, and has shown no sign of life for the grace time.
    pub(super) fn has_exited(&self) -> bool {
        self.exited_at.is_some()
            && self.exited_at.max(self.last_seen_at).is_some_and(|at| at.elapsed() >= EXIT_GRACE)
    }

    /// The node's last report, unless it is outdated.
    pub(super) fn report(&self) -> Option<&HealthReport> {
        let (report, received_at) = self.report.as_ref()?;
        (received_at.elapsed() < REPORT_LIFETIME && self.exited_at.is_none()).then_some(report)
    }

    pub(super) fn is_unreachable(&self) -> bool {
        self.unanswered.as_ref().is_some_and(|heard| {
            heard.first_at.elapsed() >= UNANSWERED_MAX && heard.last_at.elapsed() < UNANSWERED_MAX
        })
    }
}
