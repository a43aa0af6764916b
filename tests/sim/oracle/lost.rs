//! Invariant: no confirmed message is lost.
//!
//! A confirmed message must be delivered to every matching subscription that was bound before the publish, or that
//! started at the earliest retained message. These cases are exempt:
//!
//! - The subscription was deleted.
//! - The message was sent before a purge was confirmed.
//! - The message was evicted from a full subscription.
//! - The message is among the subscription's dead letters.

use super::Violation;
use super::dead_letters::MessageSet;
use super::history::{History, Outcome};
use std::collections::BTreeSet;

pub(super) fn check_final(history: &History, exempt: &MessageSet) -> Result<(), Violation> {
    for (number, subscription) in &history.subscriptions {
        let Some(bound) = subscription.bound_at.filter(|_| !subscription.deleted) else { continue };
        let delivered: BTreeSet<(u64, u64)> = subscription.delivered.values().copied().collect();
        for (uid, message) in &history.messages {
            let Some(Outcome::Confirmed { offset }) = message.outcome else { continue };
            let sent = &message.sent;
            let in_time = sent.at > bound.max(subscription.purged_until);
            let topic = history.topics.get(&sent.topic).cloned().unwrap_or_default();
            for destination in
                history.forwarding.keys().copied().filter(|to| history.is_forwarded_to(sent, *to))
            {
                let location =
                    history.forwarded.get(&(destination, *uid)).map(|offset| (destination, *offset));
                let was_delivered = location.is_some_and(|location| delivered.contains(&location));
                if in_time
                    && subscription.selects_message(destination, &sent.subject, sent.marked)
                    && !was_delivered
                {
                    let detail = format!(
                        "message {} was confirmed at offset {offset} of topic {topic} but never delivered to subscription {} via topic {destination}",
                        uid.0, subscription.name
                    );
                    return Err(Violation::new("lost", detail));
                }
            }
            let expected = in_time && subscription.selects_message(sent.topic, &sent.subject, sent.marked);
            let is_exempt = || exempt.contains(&(subscription.name.clone(), topic, offset));
            if expected && !delivered.contains(&(sent.topic, offset)) && !is_exempt() {
                let detail = format!(
                    "message {} was confirmed at offset {offset} of topic {} but never delivered to subscription {number} ({})",
                    uid.0, sent.topic, subscription.name
                );
                return Err(Violation::new("lost", detail));
            }
        }
    }
    Ok(())
}
