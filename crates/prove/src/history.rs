//! The record of a trial (one run of `quorate prove`), which all publishers and consumers share. It holds the
//! [`Checker`], decodes payloads for the checker, and measures the longest time without a confirm.

use crate::checker::{Checker, Outcome};
use crate::mqtt::Devices;
use crate::payload::MessageId;
use crate::trial::TrialOptions;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The thread-safe record of all events of a trial.
#[derive(Debug)]
pub(crate) struct History {
    /// Random id of this trial, which every payload contains.
    pub(crate) trial_id: u64,
    /// The size of every payload.
    message_bytes: usize,
    /// Do not hold the guard across an `await`.
    pub(crate) checker: Mutex<Checker>,
    gap: Mutex<ConfirmGap>,
    last_attachment_id: AtomicU32,
    /// How often an AMQP worker has dropped its connection on purpose.
    pub(crate) amqp_worker_kills: AtomicU64,
    pub(crate) devices: Mutex<Devices>,
}

/// The time of the last confirm, and the longest interval between two confirms.
#[derive(Clone, Copy, Debug, Default)]
struct ConfirmGap {
    last: Option<Instant>,
    longest: Duration,
}

impl ConfirmGap {
    fn confirm(&mut self, now: Instant) {
        if let Some(last) = self.last.replace(now) {
            self.longest = self.longest.max(now.saturating_duration_since(last));
        }
    }
}

impl History {
    pub(crate) fn new(trial_id: u64, options: &TrialOptions, exclusive: &[bool]) -> Self {
        Self {
            trial_id,
            message_bytes: options.message_bytes,
            checker: Mutex::new(Checker::new(options.publishers as usize, exclusive)),
            gap: Mutex::default(),
            last_attachment_id: AtomicU32::new(0),
            amqp_worker_kills: AtomicU64::new(0),
            devices: Mutex::default(),
        }
    }

    /// Records that the load starts or ends now. Both events delimit a period without a confirm.
    pub(crate) fn mark_load_boundary(&self) {
        self.gap.lock().confirm(Instant::now());
    }

    pub(crate) fn record_outcome(&self, id: MessageId, outcome: Outcome) {
        if matches!(outcome, Outcome::Confirmed { .. }) {
            self.gap.lock().confirm(Instant::now());
        }
        self.checker.lock().record_outcome(id, outcome);
    }

    /// Returns a unique id for a new attachment of a consumer.
    pub(crate) fn next_attachment_id(&self) -> u32 {
        self.last_attachment_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn newest_attachment_id(&self) -> u32 {
        self.last_attachment_id.load(Ordering::Relaxed)
    }

    /// Returns the id in a payload. Returns `None`, and records corruption, if it is not a message of this trial.
    pub(crate) fn identify(&self, payload: &[u8]) -> Option<MessageId> {
        let id = MessageId::from_payload(self.trial_id, self.message_bytes, payload);
        if id.is_none() {
            self.checker.lock().record_corruption();
        }
        id
    }

    pub(crate) fn longest_gap(&self) -> Duration {
        self.gap.lock().longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_includes_start_and_end_of_the_load() {
        let begin = Instant::now();
        let mut gap = ConfirmGap { last: None, longest: Duration::ZERO };
        for second in [0, 1, 4] {
            gap.confirm(begin + Duration::from_secs(second));
        }
        assert_eq!(gap.longest, Duration::from_secs(3));
        gap.confirm(begin + Duration::from_secs(9));
        assert_eq!(gap.longest, Duration::from_secs(5));
    }
}
