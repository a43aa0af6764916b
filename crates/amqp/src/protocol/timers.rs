//! Heartbeats, and the time limits of opening and closing a connection.

use std::time::Duration;

/// The deadlines of one connection. All times are counted from its start.
#[derive(Debug, Default)]
pub struct Timers {
    pub(super) now: Duration,
    /// When the client must have finished the handshake, or have answered the server's close.
    limit: Option<Duration>,
    /// `None` if heartbeats are off.
    pub(super) heartbeats: Option<Heartbeats>,
    last_sent: Duration,
    last_received: Duration,
}

/// The longest time without a frame that each side expects of the other.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeats {
    /// The connection is closed if the client is silent for twice this time.
    pub from_client: Duration,
    /// The server sends a heartbeat after half of this time. `None` if the client needs no heartbeats.
    pub to_client: Option<Duration>,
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
    /// Starts to send and to expect heartbeats.
    pub fn start_heartbeats(&mut self, heartbeats: Heartbeats) {
        self.heartbeats = Some(heartbeats);
        self.record_sent();
    }

    /// The interval of the client's heartbeats. Zero if heartbeats are off.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.heartbeats.map_or(Duration::ZERO, |heartbeats| heartbeats.from_client)
    }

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
        let from_client = self.heartbeats.map(|heartbeats| heartbeats.from_client);
        let to_client = self.heartbeats.and_then(|heartbeats| heartbeats.to_client);

        let limit = self.limit.map(|limit| (limit, Due::Limit));
        let silence = from_client.map(|interval| (self.last_received + 2 * interval, Due::ClientSilent));
        let heartbeat = to_client.map(|interval| (self.last_sent + interval / 2, Due::Heartbeat));

        [limit, silence, heartbeat].into_iter().flatten()
    }
}
