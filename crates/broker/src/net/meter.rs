//! Counts the messages of a connection or channel, and their recent rate. An idle meter needs no timer.

use quorate_wire::v1::MessageCount;
use std::time::Duration;

/// The rate covers this many seconds, including the current one. RabbitMQ samples at the same interval.
const SECONDS: usize = 5;

/// A counter with its rate. All times are ages of the connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Meter {
    total: u64,
    /// The second that `recent[0]` counts.
    second: u64,
    /// The counts of consecutive seconds, newest first.
    recent: [u64; SECONDS],
}

impl Meter {
    /// Returns whether these are the first messages of their second.
    pub(super) fn add(&mut self, count: u64, age: Duration) -> bool {
        self.advance(age);
        let is_first = self.recent[0] == 0;

        self.total += count;
        self.recent[0] += count;
        is_first
    }

    pub(super) fn read(mut self, age: Duration) -> MessageCount {
        self.advance(age);

        let start = Duration::from_secs(age.as_secs().saturating_sub(SECONDS as u64 - 1));
        // The first message of a new connection is no flood.
        let window = (age - start).max(Duration::from_secs(1));

        let count: u64 = self.recent.iter().sum();
        MessageCount { total: self.total, per_second: count as f64 / window.as_secs_f64() }
    }

    fn advance(&mut self, age: Duration) {
        let passed = age.as_secs().saturating_sub(self.second);
        self.second += passed;

        let expired = usize::try_from(passed).unwrap_or(SECONDS).min(SECONDS);
        self.recent.rotate_right(expired);
        self.recent[..expired].fill(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_the_traffic_and_ends_with_it() {
        let mut meter = Meter::default();
        for tenth in 1_000..1_200 {
            meter.add(10, Duration::from_millis(tenth * 100));
        }

        let read = |second| meter.read(Duration::from_secs(second));
        assert_eq!([120, 122, 124].map(|second| read(second).per_second), [100.0, 50.0, 0.0]);
        assert_eq!(read(9_000).total, 2_000);
    }
}
