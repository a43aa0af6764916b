//! Invariant: no confirmed message is lost.
//!
//! A confirmed message must be delivered to every matching queue that was bound before the publish, or that
//! started at the earliest retained message. These cases are exempt:
//!
//! - The queue was deleted.
//! - The message was sent before a purge was confirmed.
//! - The message was evicted from a full queue.
//! - The message is among the queue's dead letters.

use bytes::Bytes;

use super::Violation;
use super::dead_letters::MessageSet;
use super::history::MessageUid;
use super::history::uid_of;
use super::history::{History, Message, Queue};
use std::collections::BTreeSet;

pub(super) fn check_final(history: &History, exempt: &MessageSet) -> Result<(), Violation> {
    for queue in history.queues.values() {
        let Some(bound) = queue.bound_at.filter(|_| !queue.deleted) else { continue };
        let delivered: BTreeSet<(u64, u64)> = queue.delivered.values().copied().collect();

        for (uid, message) in &history.messages {
            let sent = &message.sent;
            if !message.is_confirmed() || sent.at <= bound.max(queue.purged_until) {
                continue;
            }

            let mut destinations = history.forwarding.keys().copied().filter(|to| {
                history.is_forwarded_to(sent, *to)
                    && queue.selects_message(*to, &sent.routing_key, sent.marked)
            });
            let missing_copy = destinations.find(|to| {
                history.forwarded.get(&(*to, *uid)).is_none_or(|offset| !delivered.contains(&(*to, *offset)))
            });

            let is_original_missing = queue.selects_message(sent.topic, &sent.routing_key, sent.marked)
                && message.offset.is_none_or(|offset| !delivered.contains(&(sent.topic, offset)))
                && !is_exempt(history, exempt, queue, *uid, message);

            if let Some(via) = missing_copy.or(is_original_missing.then_some(sent.topic)) {
                let detail = format!(
                    "message {} was confirmed in topic {} (offset {:?}) but never delivered to queue {} via topic {via}",
                    uid.0, sent.topic, message.offset, queue.name
                );
                return Err(Violation::new("lost", detail));
            }
        }
    }
    Ok(())
}

/// Whether the message was evicted from the queue, or is among its dead letters.
fn is_exempt(
    history: &History,
    exempt: &MessageSet,
    queue: &Queue,
    uid: MessageUid,
    message: &Message,
) -> bool {
    let Some(offset) = message.offset.or(history.stored_offsets.get(&uid).copied()) else { return false };

    let topic = history.topics.get(&message.sent.topic).cloned().unwrap_or_default();
    exempt.contains(&(queue.name.clone(), topic, offset))
}

/// Records where an AMQP message is stored. Its confirm does not say that, and an evicted message reaches no client.
pub(super) fn record_offset(history: &mut History, message: &Bytes, offset: u64) {
    if let Some(uid) = quorate_wire::message_view(message).ok().and_then(|view| uid_of(view.payload)) {
        history.stored_offsets.entry(uid).or_insert(offset);
    }
}
