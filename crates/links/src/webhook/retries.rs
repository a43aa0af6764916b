//! When to send a failed message again, and when to leave a failing server alone.

use super::server::Culprit;
use quorate_types::{Backoff, Millis};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_secs(5);

/// With its jitter, the longest delay is an hour.
const DELAY_MAX: Duration = Duration::from_secs(48 * 60);

/// A mistaken `Retry-After` must not stop deliveries for longer than a day.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// After this many failures in a row, the link is blocked.
const FAILURES_MAX: u32 = 5;

/// When failures in a row have this weight, the server is probably down. More requests would use up the attempts of the whole backlog.
const WEIGHT_MAX: u32 = 100;

/// The pause between two requests to such a server.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The delay after a message has failed `failures` times. It doubles each time, and `random` adds up to a quarter.
pub(super) fn delay_after(failures: u32, random: u64) -> Duration {
    let delay = Backoff::new(DELAY_MIN, DELAY_MAX).after(failures);

    delay + delay * u32::from(random.to_le_bytes()[0]) / 1_024
}

/// Reads the header `Retry-After`, which is a number of seconds or a date (RFC 9110 §10.2.3).
pub(super) fn parse_retry_after(text: &str, now: Millis) -> Option<Duration> {
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let since_epoch = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
            since_epoch.saturating_sub(Duration::from_millis(now.get()))
        }
    };

    Some(wait.min(RETRY_AFTER_MAX))
}

/// How much a failure counts towards slowing all messages. A retry says little about the server, but a last attempt ends its message.
pub(super) fn weight_of(culprit: Culprit, attempts: u32, is_last_attempt: bool) -> u32 {
    match (culprit, is_last_attempt) {
        (Culprit::Server, _) | (Culprit::Either, true) => WEIGHT_MAX / FAILURES_MAX,
        (Culprit::Either, false) => u32::from(attempts <= 1),
        (Culprit::Message, _) => u32::from(is_last_attempt),
    }
}

/// Limits the requests to one server, whichever messages they carry.
#[derive(Debug)]
pub(super) struct Pacing {
    /// The consumer's credit is not enough as a limit. A nack lets the next message arrive before its failure is recorded here.
    requests_max: usize,
    failures_in_a_row: u32,
    weight: u32,
    has_succeeded: bool,
    paused_until: Option<Instant>,
}

impl Pacing {
    pub(super) fn new(requests_max: usize) -> Self {
        Self { requests_max, failures_in_a_row: 0, weight: 0, has_succeeded: false, paused_until: None }
    }

    /// The end of the current pause.
    pub(super) fn pause(&self, now: Instant) -> Option<Instant> {
        self.paused_until.filter(|until| now < *until)
    }

    pub(super) fn allows_request(&self, running_requests: usize, now: Instant) -> bool {
        let requests_max = if self.weight < WEIGHT_MAX { self.requests_max } else { 1 };
        self.pause(now).is_none() && running_requests < requests_max
    }

    pub(super) fn record_success(&mut self) {
        self.failures_in_a_row = 0;
        self.weight = 0;
        self.has_succeeded = true;
    }

    /// `pause` is the time for which the server wants no requests at all. Returns whether the link is blocked, as opposed to a
    /// failure of single messages.
    pub(super) fn record_failure(&mut self, weight: u32, pause: Duration, now: Instant) -> bool {
        self.weight = self.weight.saturating_add(weight);
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);

        let pause = if self.weight < WEIGHT_MAX { pause } else { pause.max(PROBE_INTERVAL) };
        self.paused_until = self.paused_until.max(Some(now + pause));

        pause >= PROBE_INTERVAL || self.failures_in_a_row >= FAILURES_MAX || !self.has_succeeded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_from_five_seconds_and_stays_within_an_hour() {
        assert_eq!([1, 2, 3].map(|failures| delay_after(failures, 0).as_secs()), [5, 10, 20]);
        assert_eq!(delay_after(1, u64::MAX).as_secs(), 6);
        assert_eq!(delay_after(u32::MAX, u64::MAX).as_secs() / 60, 59);
    }

    #[test]
    fn retry_after_is_a_number_or_a_date_within_a_day() {
        let seconds = |text| parse_retry_after(text, Millis::new(60_000)).map(|wait| wait.as_secs());

        assert_eq!(seconds("120"), Some(120));
        assert_eq!(seconds("Thu, 01 Jan 1970 00:03:00 GMT"), Some(120));
        assert_eq!(seconds("Thu, 01 Jan 1970 00:00:00 GMT"), Some(0));
        assert_eq!(seconds("18446744073709551615"), Some(86_400));
        assert_eq!([seconds("-1"), seconds("soon"), seconds("")], [None; 3]);
    }

    #[test]
    fn failing_server_gets_one_request_at_a_time_until_one_succeeds() {
        let now = Instant::now();
        let mut pacing = Pacing::new(8);
        pacing.record_success();

        for _ in 1..FAILURES_MAX {
            assert!(!pacing.record_failure(weight_of(Culprit::Server, 1, false), Duration::ZERO, now));
            assert!(pacing.allows_request(7, now));
        }
        assert!(pacing.record_failure(weight_of(Culprit::Server, 1, false), Duration::ZERO, now));

        let later = now + PROBE_INTERVAL;
        assert!(!pacing.allows_request(0, now));
        assert!(pacing.allows_request(0, later) && !pacing.allows_request(1, later));

        pacing.record_success();
        assert!(pacing.allows_request(7, later) && !pacing.allows_request(8, later));
    }
}
