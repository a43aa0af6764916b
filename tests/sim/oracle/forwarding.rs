//! Invariant: a forwarded message reaches its destination topic once, in its publisher's order, with headers that
//! identify the original. The destination contains only messages that match its bindings.
//!
//! [`super::lost`] checks that no forwarded message is missing.

use super::Violation;
use super::history::{History, MessageUid, ObservedDelivery};
use std::collections::BTreeMap;

const NAME: &str = "forwarding";

/// Reads the original topic and offset from the headers of a forwarded message.
pub(super) fn origin(history: &History, arrival: &ObservedDelivery) -> Result<(u64, u64), String> {
    let header = |name: &str| {
        let value = arrival.headers.iter().rfind(|(n, _)| n.strip_prefix("quorate-origin-") == Some(name));
        let text = value.and_then(|(_, value)| std::str::from_utf8(value).ok());
        text.ok_or_else(|| format!("the forwarded message at offset {} has no {name} header", arrival.offset))
    };
    let (name, offset) = (header("topic")?, header("offset")?);
    let topic = history.topics.iter().find(|(_, known)| *known == name);
    let (topic, _) = topic.ok_or_else(|| format!("the origin header names unknown topic {name}"))?;
    let offset = offset.parse().map_err(|_| format!("the origin header has invalid offset {offset:?}"))?;
    Ok((*topic, offset))
}

/// Checks a message that was seen in the destination topic `topic`.
pub(super) fn check_delivery(
    history: &mut History,
    topic: u64,
    offset: u64,
    uid: MessageUid,
) -> Result<(), Violation> {
    let expected =
        history.messages.get(&uid).is_some_and(|message| history.is_forwarded_to(&message.sent, topic));
    if !expected {
        let detail = format!("message {} should not have been forwarded to topic {topic}", uid.0);
        return Err(Violation::new(NAME, detail));
    }
    let before = *history.forwarded.entry((topic, uid)).or_insert(offset);
    if before != offset {
        let detail = format!("message {} is in topic {topic} at offset {before} and at {offset}", uid.0);
        return Err(Violation::new(NAME, detail));
    }
    Ok(())
}

/// Checks that each destination topic stores the messages of a publisher in the order in which they were sent.
pub(super) fn check_final(history: &History) -> Result<(), Violation> {
    let by_offset: BTreeMap<(u64, u64), MessageUid> =
        history.forwarded.iter().map(|((topic, uid), offset)| ((*topic, *offset), *uid)).collect();
    let mut newest: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for ((topic, offset), uid) in by_offset {
        let Some(message) = history.messages.get(&uid) else { continue };
        let before = newest.insert((topic, message.sent.publisher), message.number);
        if before.is_some_and(|before| before > message.number) {
            let detail =
                format!("message {} is at offset {offset} of topic {topic}, after one sent later", uid.0);
            return Err(Violation::new(NAME, detail));
        }
    }
    Ok(())
}
