//! Invariant: a publisher's order is preserved in topics, in queues, and in the deliveries to a queue's
//! only consumer, even if nodes fail. With several key-ordered consumers, the order of each key is preserved.
//!
//! [`super::leases`] checks that each consumer receives messages in the order of its grants.

use super::Violation;
use super::history::{History, ObservedDelivery, uid_of};
use std::collections::BTreeMap;
use std::time::Duration;

const NAME: &str = "order";
/// Delivery order is checked only with leases of at least this length. A shorter lease can expire while its message
/// waits for a slow consumer, which then receives later messages first.
const LONG_LEASE: Duration = Duration::from_secs(60);

/// Checks that a queue's only consumer receives first deliveries in position order.
pub(super) fn check_sole_consumer(history: &History, arrival: &ObservedDelivery) -> Result<(), Violation> {
    let Some(queue) = history.queues.get(&arrival.queue) else { return Ok(()) };
    let alone = queue.in_order && queue.consumers == 1 && queue.consumer_timeout >= LONG_LEASE;
    let first = !queue.delivered.contains_key(&arrival.position);
    match queue.delivered.last_key_value() {
        Some((newest, _)) if alone && first && *newest > arrival.position => {
            let detail = format!(
                "the only consumer of queue {} got position {} for the first time after {newest}",
                arrival.queue, arrival.position
            );
            Err(Violation::new(NAME, detail))
        }
        _ => Ok(()),
    }
}

/// Checks that the first deliveries of a key are in position order, across all consumers.
pub(super) fn check_key_order(history: &mut History, arrival: &ObservedDelivery) -> Result<(), Violation> {
    let message = uid_of(&arrival.payload).and_then(|uid| history.messages.get(&uid));
    let Some(key) = message.filter(|m| !m.sent.scheduled).and_then(|m| m.sent.key) else { return Ok(()) };
    let Some(queue) = history.queues.get_mut(&arrival.queue) else { return Ok(()) };
    // A message that was evicted or dead-lettered when its lease expired can still be in flight while another
    // consumer receives a later message of the key.
    let can_finish_in_flight = (queue.evicts || queue.limits_attempts) && queue.consumer_timeout < LONG_LEASE;
    if !queue.key_ordered || can_finish_in_flight || queue.delivered.contains_key(&arrival.position) {
        return Ok(());
    }
    match queue.last_position_by_key.insert(key, arrival.position) {
        Some(newest) if newest > arrival.position => {
            let detail = format!(
                "position {} of queue {} was first delivered after {newest}, which has the same key",
                arrival.position, arrival.queue
            );
            Err(Violation::new(NAME, detail))
        }
        _ => Ok(()),
    }
}

/// Checks that each topic stores a publisher's messages in the order in which they were sent, and that each
/// queue keeps the order of its topics.
pub(super) fn check_final(history: &History) -> Result<(), Violation> {
    let mut newest: BTreeMap<(u64, u64), (u64, u64)> = BTreeMap::new();
    for ((topic, offset), uid) in &history.stored {
        let Some(message) = history.messages.get(uid) else { continue };
        let stream = (*topic, message.sent.publisher);
        let before = newest.insert(stream, (message.number, *offset));
        if let Some((number, at)) = before
            && number > message.number
        {
            let detail = format!(
                "publisher {} sent message {number} after {}, but topic {topic} has them at {at} and {offset}",
                message.sent.publisher, message.number
            );
            return Err(Violation::new(NAME, detail));
        }
    }
    for (number, queue) in &history.queues {
        let mut newest: BTreeMap<u64, u64> = BTreeMap::new();
        for (position, (topic, offset)) in &queue.delivered {
            if let Some(before) = newest.insert(*topic, *offset)
                && before >= *offset
            {
                let detail = format!(
                    "position {position} of queue {number} is offset {offset} of topic {topic}, after offset {before}"
                );
                return Err(Violation::new(NAME, detail));
            }
        }
    }
    Ok(())
}
