//! Heartbeats (§4.2.7), and the time limits of opening and closing a connection.

use std::time::Duration;

/// The deadlines of one connection. All times are counted from its start.
#[derive(Debug, Default)]
pub(super) struct Timers {
    pub(super) now: Duration,
    /// When the client must have finished the handshake, or have answered `connection.close`.
    limit: Option<Duration>,
    /// The negotiated heartbeat interval. `None` if heartbeats are off.
    pub(super) heartbeat: Option<Duration>,
    last_sent: Duration,
    last_received: Duration,
}

/// A deadline that has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// The time that [`Timers::set_limit`] allowed has passed.
    Limit,
    /// The client has sent nothing for two heartbeat intervals.
    ClientSilent,
    /// The server has sent nothing for half a heartbeat interval.
    Heartbeat,
}

impl Timers {
    pub(super) fn set_limit(&mut self, timeout: Option<Duration>) {
        self.limit = timeout.map(|timeout| self.now + timeout);
    }

    pub(super) fn set_limit_once(&mut self, timeout: Duration) {
        self.limit.get_or_insert(self.now + timeout);
    }

    pub(super) fn record_sent(&mut self) {
        self.last_sent = self.now;
    }

    pub(super) fn record_received(&mut self) {
        self.last_received = self.now;
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.deadlines().map(|(deadline, _)| deadline).min()
    }

    /// The most serious deadline that has passed.
    pub(super) fn due(&self) -> Option<Due> {
        self.deadlines().find(|(deadline, _)| *deadline <= self.now).map(|(_, due)| due)
    }

    fn deadlines(&self) -> impl Iterator<Item = (Duration, Due)> {
        let limit = self.limit.map(|limit| (limit, Due::Limit));
        let silence = self.heartbeat.map(|interval| (self.last_received + 2 * interval, Due::ClientSilent));
        let heartbeat = self.heartbeat.map(|interval| (self.last_sent + interval / 2, Due::Heartbeat));

        [limit, silence, heartbeat].into_iter().flatten()
    }
}
