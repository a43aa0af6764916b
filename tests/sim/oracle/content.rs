//! Invariant: only published messages are delivered or read, and an offset of a topic always holds the same message, on
//! all nodes.

use super::history::{History, MessageUid, ObservedDelivery, Outcome, uid_of};
use super::{Violation, dead_letters, duplicates, forwarding};

const NAME: &str = "content";

/// Checks the outcome of a publish against the offset at which the message has been seen.
pub(super) fn check_outcome(history: &mut History, uid: MessageUid) -> Result<(), Violation> {
    let Some(message) = history.messages.get(&uid) else { return Ok(()) };
    match message.outcome {
        Some(Outcome::Confirmed { offset }) => record_offset(history, message.sent.topic, offset, uid),
        Some(Outcome::Failed) if message.offset.is_some() => {
            Err(Violation::new(NAME, format!("message {} was refused but is stored", uid.0)))
        }
        _ => Ok(()),
    }
}

/// Checks a message that a reader received.
pub(super) fn check_read(
    history: &mut History,
    topic: u64,
    offset: u64,
    payload: &[u8],
) -> Result<(), Violation> {
    let uid = identify(history, topic, payload)
        .map_err(|detail| Violation::new(NAME, format!("offset {offset} of topic {topic}: {detail}")))?;
    record_offset(history, topic, offset, uid)
}

/// Checks a message that a consumer received.
pub(super) fn check_delivery(history: &mut History, arrival: &ObservedDelivery) -> Result<(), Violation> {
    let violation = |detail: String| {
        Violation::new(NAME, format!("queue {} position {}: {detail}", arrival.queue, arrival.position))
    };
    let bound = history.queues.get(&arrival.queue).map(|s| s.bindings.clone());
    let named = |topic: &u64| history.topics.get(topic) == Some(&arrival.topic);
    let topic = bound.unwrap_or_default().into_iter().map(|(topic, _)| topic).find(named);
    let topic =
        topic.ok_or_else(|| violation(format!("topic {} is not bound to the queue", arrival.topic)))?;
    let is_forwarded = history.forwarding.contains_key(&topic);
    let (origin, offset) = if history.dead_letter_topic == Some(topic) {
        dead_letters::origin(history, arrival).map_err(violation)?
    } else if is_forwarded {
        forwarding::origin(history, arrival).map_err(violation)?
    } else {
        (topic, arrival.offset)
    };
    let uid = identify(history, origin, &arrival.payload).map_err(violation)?;
    record_offset(history, origin, offset, uid)?;
    if is_forwarded {
        forwarding::check_delivery(history, topic, arrival.offset, uid)?;
    }
    let sent = history.messages.get(&uid).map(|m| m.sent.clone());
    let (routing_key, marked) = sent.map(|sent| (sent.routing_key, sent.marked)).unwrap_or_default();
    let Some(queue) = history.queues.get_mut(&arrival.queue) else { return Ok(()) };
    if !queue.selects_message(topic, &routing_key, marked) {
        return Err(violation(format!("routing key {routing_key} matches no binding")));
    }
    let location = (topic, arrival.offset);
    let before = *queue.delivered.entry(arrival.position).or_insert(location);
    if before != location {
        return Err(violation(format!(
            "previously topic {} offset {}, now {location:?}",
            before.0, before.1
        )));
    }
    Ok(())
}

fn identify(history: &History, topic: u64, payload: &[u8]) -> Result<MessageUid, String> {
    let uid = uid_of(payload).ok_or("the payload is corrupt or was never published")?;
    let message = history.messages.get(&uid).ok_or("the message was never published")?;
    if message.outcome == Some(Outcome::Failed) {
        return Err(format!("message {} was refused but is stored", uid.0));
    }
    if message.sent.topic != topic {
        return Err(format!("message {} was published to topic {}", uid.0, message.sent.topic));
    }
    Ok(uid)
}

/// Records that a message is stored at an offset. Fails if this contradicts an earlier observation.
fn record_offset(history: &mut History, topic: u64, offset: u64, uid: MessageUid) -> Result<(), Violation> {
    let stored_uid = *history.stored.entry((topic, offset)).or_insert(uid);
    if stored_uid != uid {
        let detail =
            format!("offset {offset} of topic {topic} changed from message {} to {}", stored_uid.0, uid.0);
        return Err(Violation::new(NAME, detail));
    }
    duplicates::record_offset(history, offset, uid)
}
