//! Invariant: each attempt of a message is leased to one consumer, and is delivered only to that consumer.
//!
//! Replicas report every grant: the lease of one message to a consumer. The grants of each consumer are
//! numbered. A delivery can arrive after its lease has ended, but never at a consumer that was not granted
//! the lease.

use super::Violation;
use super::history::{History, ObservedDelivery};

const NAME: &str = "leases";

/// One delivery attempt of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    pub(super) position: u64,
    pub(super) attempt: u32,
}

/// Records that a replica leased `count` messages to a consumer that had `before` earlier grants. All replicas must
/// report the same grants.
pub(super) fn record_grants(
    history: &mut History,
    consumer: &str,
    first: Lease,
    count: u64,
    before: u64,
) -> Result<(), Violation> {
    let grants = history.grants.entry(consumer.to_owned()).or_default();
    for at in 0..count {
        let lease = Lease { position: first.position + at, ..first };
        let known = *grants.entry(before + at).or_insert(lease);
        if known != lease {
            let detail =
                format!("replicas disagree on grant {} of {consumer}: {known:?}, {lease:?}", before + at);
            return Err(Violation::new(NAME, detail));
        }
    }
    Ok(())
}

pub(super) fn check_delivery(history: &mut History, arrival: &ObservedDelivery) -> Result<(), Violation> {
    let ObservedDelivery { consumer, position, attempt, .. } = arrival;
    let lease = Lease { position: *position, attempt: *attempt };
    let Some(queue) = history.queues.get_mut(&arrival.queue) else { return Ok(()) };
    let holder = queue.leases.entry((*position, *attempt)).or_insert_with(|| consumer.clone());
    if holder != consumer {
        let detail = format!(
            "{lease:?} of queue {} was delivered to both consumers {holder} and {consumer}",
            arrival.queue
        );
        return Err(Violation::new(NAME, detail));
    }
    // A released message can be granted to the same consumer again, in the same attempt.
    let grants = history.grants.get(consumer).into_iter().flatten().filter(|(_, granted)| **granted == lease);
    let previous = history.last_grant_received.get(consumer).copied().flatten();
    let Some((number, _)) = grants.min_by_key(|(number, _)| Some(**number) <= previous) else {
        let detail = format!(
            "{lease:?} of queue {} was delivered to consumer {consumer}, which does not hold it",
            arrival.queue
        );
        return Err(Violation::new(NAME, detail));
    };
    check_grant_order(history, consumer, *number)
}

/// Checks that a consumer receives its messages in the order in which they were granted.
fn check_grant_order(history: &mut History, consumer: &str, number: u64) -> Result<(), Violation> {
    let last_received = history.last_grant_received.entry(consumer.to_owned()).or_default();
    if let Some(before) = last_received.replace(number)
        && before >= number
    {
        let detail = format!("consumer {consumer} got grant {number} after grant {before}");
        return Err(Violation::new(NAME, detail));
    }
    Ok(())
}
