//! Tracks a consumer's settlements (acks, nacks and so on). It queues them, merges consecutive positions into ranges,
//! and matches the node's responses to the waiting callers.
//!
//! An *attachment* is one stream between the consumer and a node, and its *epoch* is its number. A message can
//! only be settled on the attachment that delivered it, or on a later one that has kept its lease.

use super::held::HeldLease;
use crate::error::SettleError;
use quorate_types::Refusal;
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum number of messages in one `Settle` request. The protocol allows this many in any ranges, and a consumer can
/// hold more.
const MESSAGES_MAX: usize = 10_000;

/// The settlement of one message, until its result is known.
#[derive(Debug)]
pub(super) struct PendingSettlement {
    pub(super) epoch: u64,
    pub(super) position: u64,
    pub(super) attempt: u32,
    pub(super) verdict: v1::Verdict,
    /// Redelivery delay of a nack. `None`: the queue's backoff.
    pub(super) delay_ms: Option<u64>,
    /// The text of a nack or reject. May be empty.
    pub(super) failure: String,
    /// The settlement was already sent in a request whose outcome is unknown, so it may already be applied.
    pub(super) retried: bool,
    /// `None` if the client itself releases a prefetched message or extends its lease, because no caller waits.
    pub(super) result_sender: Option<oneshot::Sender<Result<(), SettleError>>>,
    /// Keeps the lease across a reconnect, even if the delivery was dropped.
    pub(super) _held: Option<Arc<HeldLease>>,
}

impl PendingSettlement {
    fn complete(self, outcome: Result<(), SettleError>) {
        if let Some(sender) = self.result_sender {
            // The caller may have dropped the future.
            let _ = sender.send(outcome);
        }
    }

    /// Whether this settlement can extend a range that ends with `previous`.
    fn follows(&self, previous: &Self) -> bool {
        self.position == previous.position.wrapping_add(1)
            // All settlements of a range share one result. Keep the client's own settlements in separate ranges, so
            // that a stale one does not fail the application's settlements.
            && self.result_sender.is_some() == previous.result_sender.is_some()
            && self.failure == previous.failure
            && (self.attempt, self.verdict, self.delay_ms, self.retried)
                == (previous.attempt, previous.verdict, previous.delay_ms, previous.retried)
    }
}

/// Settlements of consecutive positions that are sent as one range.
type SettlementRange = Vec<PendingSettlement>;

/// The queued and in-flight settlements of a consumer.
#[derive(Debug, Default)]
pub(super) struct SettlementQueue {
    /// The epochs whose deliveries can be settled. The last is that of the latest attachment. `None` if all leases have ended.
    epochs: Option<RangeInclusive<u64>>,
    waiting: Vec<PendingSettlement>,
    /// The ranges of each unanswered request, by request ID.
    in_flight: BTreeMap<u64, Vec<SettlementRange>>,
    last_id: u64,
    /// The consumer was closed: the task sends the remaining settlements and detaches.
    pub(super) closed: bool,
}

impl SettlementQueue {
    /// Queues a settlement, or fails it immediately if its attachment has ended. Returns true if no other settlement
    /// was waiting, so that the task must be woken.
    pub(super) fn push(&mut self, pending: PendingSettlement) -> bool {
        if !self.epochs.as_ref().is_some_and(|epochs| epochs.contains(&pending.epoch)) {
            pending.complete(Err(SettleError::Detached { sent: false }));
            return false;
        }
        self.waiting.push(pending);
        self.waiting.len() == 1
    }

    /// Starts a new attachment, which invalidates the leases of the previous one.
    pub(super) fn attach(&mut self, epoch: u64) {
        self.detach();
        self.epochs = Some(epoch..=epoch);
    }

    /// Starts a new attachment that has kept leases of the previous ones.
    pub(super) fn resume(&mut self, epoch: u64) {
        self.epochs = Some(self.first_epoch().unwrap_or(epoch)..=epoch);
    }

    /// The first epoch whose deliveries can be settled.
    pub(super) fn first_epoch(&self) -> Option<u64> {
        self.epochs.as_ref().map(|epochs| *epochs.start())
    }

    /// The epoch of the attachment that now has the leases from `epoch`.
    pub(super) fn holder_epoch(&self, epoch: u64) -> u64 {
        self.epochs.as_ref().filter(|epochs| epochs.contains(&epoch)).map_or(epoch, |epochs| *epochs.end())
    }

    /// Keeps the application's settlements for the next attachment, because the stream has broken. Settlements of prefetched
    /// messages are dropped, so that the next attach requeues these messages in order.
    pub(super) fn suspend(&mut self) {
        let queued = std::mem::take(&mut self.waiting);
        while let Some(&id) = self.in_flight.keys().next() {
            self.retry(id);
        }
        self.waiting.extend(queued);
        self.waiting.retain(|pending| pending.result_sender.is_some());
    }

    /// Fails all settlements because the attachment has ended. Settlements that were sent may have been applied.
    pub(super) fn detach(&mut self) {
        self.epochs = None;
        for pending in self.waiting.drain(..) {
            let sent = pending.retried;
            pending.complete(Err(SettleError::Detached { sent }));
        }
        for pending in std::mem::take(&mut self.in_flight).into_values().flatten().flatten() {
            pending.complete(Err(SettleError::Detached { sent: true }));
        }
    }

    /// Returns whether the consumer is closed, whether settlements are queued, and the number of requests in flight.
    pub(super) fn status(&self) -> (bool, bool, usize) {
        (self.closed, !self.waiting.is_empty(), self.in_flight.len())
    }

    /// Turns the queued settlements into one request of merged ranges, and marks them as in flight. Settlements beyond
    /// [`MESSAGES_MAX`] stay queued.
    pub(super) fn take_request(&mut self) -> Option<v1::Settle> {
        if self.waiting.is_empty() {
            return None;
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        // Consumers mostly settle in order, so this is cheap. The sort is stable, so two verdicts for one message keep
        // their order.
        waiting.sort_by_key(|p| p.position);
        self.waiting = waiting.split_off(waiting.len().min(MESSAGES_MAX));

        let mut ranges: Vec<SettlementRange> = Vec::new();
        for pending in waiting {
            match ranges.last_mut() {
                Some(range) if range.last().is_some_and(|last| pending.follows(last)) => range.push(pending),
                _ => ranges.push(vec![pending]),
            }
        }

        let settlements = ranges.iter().filter_map(settlement_of).collect();
        self.last_id += 1;
        self.in_flight.insert(self.last_id, ranges);
        Some(v1::Settle { id: self.last_id, settlements })
    }

    /// Completes a request with one result per range. Returns false if the response does not match a request.
    pub(super) fn complete_request(&mut self, id: u64, results: &[v1::SettleResult]) -> bool {
        let Some(ranges) = self.in_flight.remove(&id) else { return false };
        let has_all_results = ranges.len() == results.len();
        let mut results = results.iter();
        for range in ranges {
            let outcome =
                results.next().map_or(Err(SettleError::Detached { sent: true }), |r| outcome_of(&range, r));
            range.into_iter().for_each(|p| p.complete(outcome.clone()));
        }
        has_all_results
    }

    /// Fails all settlements of a request that the node refused.
    pub(super) fn refuse(&mut self, id: u64, refusal: &Refusal) {
        for pending in self.in_flight.remove(&id).into_iter().flatten().flatten() {
            pending.complete(Err(SettleError::Refused(refusal.clone())));
        }
    }

    /// Queues the settlements of a request again, because its outcome is unknown.
    pub(super) fn retry(&mut self, id: u64) {
        let settlements = self.in_flight.remove(&id).into_iter().flatten().flatten();
        self.waiting.extend(settlements.map(|pending| PendingSettlement { retried: true, ..pending }));
    }
}

fn settlement_of(range: &SettlementRange) -> Option<v1::Settlement> {
    let (first, last) = (range.first()?, range.last()?);
    Some(v1::Settlement {
        first: first.position,
        last: last.position,
        attempt: first.attempt,
        verdict: first.verdict.into(),
        delay_ms: first.delay_ms,
        failure: first.failure.clone(),
    })
}

fn outcome_of(range: &SettlementRange, result: &v1::SettleResult) -> Result<(), SettleError> {
    match result.stale {
        0 => Ok(()),
        // The first request may have succeeded, in which case the retry finds no lease.
        _ if range.iter().any(|p| p.retried) => Err(SettleError::Detached { sent: true }),
        stale => Err(SettleError::Stale { count: range.len() as u64, stale }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::Verdict::{Ack, Nack};

    type ResultReceiver = oneshot::Receiver<Result<(), SettleError>>;

    fn settle_one(
        queue: &mut SettlementQueue,
        position: u64,
        attempt: u32,
        verdict: v1::Verdict,
    ) -> ResultReceiver {
        settle_with_delay(queue, position, attempt, verdict, None)
    }

    fn settle_with_delay(
        queue: &mut SettlementQueue,
        position: u64,
        attempt: u32,
        verdict: v1::Verdict,
        delay_ms: Option<u64>,
    ) -> ResultReceiver {
        let (result_sender, settled) = oneshot::channel();
        let pending = PendingSettlement {
            epoch: 1,
            position,
            attempt,
            verdict,
            delay_ms,
            failure: String::new(),
            retried: false,
            result_sender: Some(result_sender),
            _held: None,
        };
        queue.push(pending);
        settled
    }

    fn attached() -> SettlementQueue {
        let mut queue = SettlementQueue::default();
        queue.attach(1);
        queue
    }

    fn ranges(settle: &v1::Settle) -> Vec<(u64, u64, u32, i32)> {
        settle.settlements.iter().map(|s| (s.first, s.last, s.attempt, s.verdict)).collect()
    }

    #[test]
    fn consecutive_settlements_beyond_the_limit_wait_for_the_next_request() {
        let mut queue = SettlementQueue::default();
        queue.attach(1);
        for position in 0..=MESSAGES_MAX as u64 {
            drop(settle_one(&mut queue, position, 1, Ack));
        }

        let lasts: Vec<u64> =
            std::iter::from_fn(|| queue.take_request()).map(|r| r.settlements[0].last).collect();
        assert_eq!(lasts, [9_999, 10_000]);
    }

    #[test]
    fn settlements_with_same_verdict_and_attempt_are_merged() {
        let mut queue = attached();
        let mut receivers = Vec::new();
        for (position, attempt, verdict) in
            [(3, 1, Ack), (1, 1, Ack), (2, 1, Ack), (4, 2, Ack), (5, 2, Ack), (6, 2, Nack), (9, 2, Nack)]
        {
            receivers.push(settle_one(&mut queue, position, attempt, verdict));
        }
        let settle = queue.take_request().unwrap();
        let (ack, nack) = (Ack as i32, Nack as i32);
        assert_eq!(ranges(&settle), [(1, 3, 1, ack), (4, 5, 2, ack), (6, 6, 2, nack), (9, 9, 2, nack)]);
        assert!(queue.take_request().is_none());
    }

    #[test]
    fn nacks_with_same_delay_are_merged() {
        let mut queue = attached();
        let delays = [None, None, Some(0), Some(5), Some(5)];
        let receivers: Vec<_> =
            (0..).zip(delays).map(|(at, delay)| settle_with_delay(&mut queue, at, 1, Nack, delay)).collect();
        let settle = queue.take_request().unwrap();
        let ranges = settle.settlements.iter().map(|s| (s.first, s.last, s.delay_ms));
        assert_eq!(ranges.collect::<Vec<_>>(), [(0, 1, None), (2, 2, Some(0)), (3, 4, Some(5))]);
        drop(receivers);
    }

    #[test]
    fn stale_result_affects_only_its_range() {
        let mut queue = attached();
        let mut receivers: Vec<_> =
            [1, 2, 7].into_iter().map(|p| settle_one(&mut queue, p, 1, Ack)).collect();
        let id = queue.take_request().unwrap().id;
        let results = [v1::SettleResult { settled: 2, stale: 0 }, v1::SettleResult { settled: 0, stale: 1 }];
        assert!(queue.complete_request(id, &results));
        let outcomes: Vec<_> = receivers.iter_mut().map(|t| t.try_recv().unwrap()).collect();
        assert_eq!(outcomes, [Ok(()), Ok(()), Err(SettleError::Stale { count: 1, stale: 1 })]);
        assert!(!queue.complete_request(id, &results), "answered twice");
    }

    #[test]
    fn stale_result_after_retry_is_reported_as_unknown() {
        let mut queue = attached();
        let mut receiver = settle_one(&mut queue, 1, 1, Ack);
        let id = queue.take_request().unwrap().id;
        queue.retry(id);
        let id = queue.take_request().unwrap().id;
        queue.complete_request(id, &[v1::SettleResult { settled: 0, stale: 1 }]);
        assert_eq!(receiver.try_recv().unwrap(), Err(SettleError::Detached { sent: true }));
    }

    #[test]
    fn new_attachment_fails_earlier_settlements() {
        let mut queue = attached();
        let mut sent = settle_one(&mut queue, 1, 1, Ack);
        queue.take_request().unwrap();
        let mut unsent = settle_one(&mut queue, 2, 1, Ack);
        queue.attach(2);
        assert_eq!(sent.try_recv().unwrap(), Err(SettleError::Detached { sent: true }));
        assert_eq!(unsent.try_recv().unwrap(), Err(SettleError::Detached { sent: false }));
        let mut late = settle_one(&mut queue, 3, 1, Ack);
        assert_eq!(late.try_recv().unwrap(), Err(SettleError::Detached { sent: false }));
        assert!(queue.take_request().is_none());
    }
}
