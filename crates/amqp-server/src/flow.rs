//! Flow control: a consumer is leased only about as many messages as its connection can take.
//!
//! A prefetch limit does not ensure that, because most clients set none. [`Congestion`] notices that a socket is too slow for the
//! messages that wait for it. Their consumers then release them, and continue with a small credit.

use tokio::time::Instant;

use std::time::Duration;

/// How long granted messages wait for room on their channel or socket before they are released to other consumers. Short tasks
/// make room within this time, and long tasks hardly notice the delay.
pub(crate) const HOLD_TIME: Duration = Duration::from_millis(100);

/// How long messages wait for a socket that is slow, but keeps taking some of them.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

/// The time for which messages have waited for one socket.
#[derive(Default)]
pub(crate) struct Congestion {
    /// Since when the socket has had no room for them.
    full_since: Option<Instant>,
    /// When the socket was first full, if messages have been waiting ever since.
    behind_since: Option<Instant>,
}

impl Congestion {
    pub(crate) fn update(&mut self, has_waiting: bool, has_room: bool, now: Instant) {
        if !has_waiting {
            *self = Self::default();
        } else if has_room {
            self.full_since = None;
        } else {
            self.full_since.get_or_insert(now);
            self.behind_since.get_or_insert(now);
        }
    }

    /// When the waiting messages must be released. `None` while the socket has room.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some((self.full_since? + HOLD_TIME).min(self.behind_since? + BACKLOG_TIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_that_takes_a_little_at_a_time_is_congested_too() {
        let start = Instant::now();
        let mut congestion = Congestion::default();

        congestion.update(true, false, start);
        assert_eq!(congestion.deadline(), Some(start + HOLD_TIME));
        congestion.update(true, true, start);
        assert_eq!(congestion.deadline(), None);
        congestion.update(true, false, start + BACKLOG_TIME);
        assert_eq!(congestion.deadline(), Some(start + BACKLOG_TIME));
    }
}
