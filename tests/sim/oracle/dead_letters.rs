//! Invariant: the dead-letter topic contains each dead-lettered message exactly once, and no other messages. Each dead
//! letter has headers that identify the original message.

use super::Violation;
use super::history::{History, ObservedDelivery};
use quorate_machine::{Death, DeathReason, VhostState};
use quorate_types::{QueueName, TopicName};
use std::collections::BTreeSet;

const NAME: &str = "dead_letters";

/// A set of messages, each identified by queue name, original topic name and original offset.
pub(super) type MessageSet = BTreeSet<(String, String, u64)>;

/// The text with which consumers nack or reject a message in this attempt.
pub(crate) fn failure_text(attempt: u32) -> String {
    format!("attempt {attempt} failed")
}

/// Reads the original topic and offset from the headers of a dead letter.
pub(super) fn origin(history: &History, arrival: &ObservedDelivery) -> Result<(u64, u64), String> {
    let header = |name: &str| {
        let value =
            arrival.headers.iter().rfind(|(n, _)| n.strip_prefix("quorate-dead-letter-") == Some(name));
        let text = value.and_then(|(_, value)| std::str::from_utf8(value).ok());
        text.ok_or_else(|| format!("the dead letter at offset {} has no {name} header", arrival.offset))
    };
    let (name, queue) = (header("topic")?, header("queue")?);
    let topic = history.topics.iter().find(|(_, known)| *known == name);
    let (topic, _) = topic.ok_or_else(|| format!("the dead letter names unknown topic {name}"))?;
    if !history.dead_letter_sources.contains(queue) {
        return Err(format!("the dead letter names {queue}, which has no dead-letter topic"));
    }
    let offset = header("offset")?;
    offset
        .parse()
        .map(|offset| (*topic, offset))
        .map_err(|_| format!("the dead letter has invalid offset {offset:?}"))
}

/// Checks and returns a replica's dead letters at the end of a run. They must contain no duplicates, match each
/// queue's counter, include every rejected message, and include no acked message.
pub(super) fn check_replica(
    node: &str,
    history: &History,
    vhost: &VhostState,
) -> Result<MessageSet, Violation> {
    let dead_letters =
        collect(history, vhost).map_err(|detail| Violation::new(NAME, format!("{node}: {detail}")))?;
    for queue in history.queues.values().filter(|s| s.has_dead_letter_topic) {
        let Ok(name) = QueueName::parse(&queue.name) else { continue };
        let Some(view) = vhost.queue(&name) else { continue };
        let count = dead_letters.iter().filter(|(by, ..)| *by == queue.name).count() as u64;
        if count != view.stats.counters.dead_lettered {
            let detail =
                format!("{node}: {name} has {count} dead letters, but counts {:?}", view.stats.counters);
            return Err(Violation::new(NAME, detail));
        }
        for position in queue.final_attempts.keys() {
            let Some((topic, offset)) = queue.delivered.get(position) else { continue };
            let topic = history.topics.get(topic).cloned().unwrap_or_default();
            let dead = dead_letters.contains(&(queue.name.clone(), topic, *offset));
            if dead != queue.rejected.contains(position) {
                let detail = format!(
                    "{node}: position {position} of {name} must be dead-lettered if and only if it was rejected; dead-lettered: {dead}"
                );
                return Err(Violation::new(NAME, detail));
            }
        }
    }
    Ok(dead_letters)
}

fn collect(history: &History, vhost: &VhostState) -> Result<MessageSet, String> {
    let mut dead_letters = MessageSet::new();
    let name = history.dead_letter_topic.and_then(|topic| history.topics.get(&topic));
    let topic = name.and_then(|name| TopicName::parse(name).ok()).and_then(|name| vhost.topic(&name));
    let Some(topic) = topic else { return Ok(dead_letters) };
    for slice in vhost.locate(topic.id, 0, topic.next_offset) {
        let not_dead_letter = || format!("offset {} is not a dead letter", slice.offset);
        let from = slice.provenance.ok_or_else(not_dead_letter)?;
        let death = from.death().ok_or_else(not_dead_letter)?;
        check_failure_text(death)?;

        for offset in from.offset..from.offset + u64::from(slice.count) {
            let letter = (death.queue.to_string(), from.topic.to_string(), offset);
            if !dead_letters.insert(letter.clone()) {
                return Err(format!("{letter:?} was dead-lettered twice"));
            }
        }
    }
    if dead_letters.len() as u64 != topic.next_offset {
        return Err(format!("found {} dead letters, expected {}", dead_letters.len(), topic.next_offset));
    }
    Ok(dead_letters)
}

/// Checks that a dead letter has the text of its last attempt. It may lack a text only if it was not rejected.
fn check_failure_text(death: &Death) -> Result<(), String> {
    match &death.failure {
        Some(failure) if failure.as_str() == failure_text(death.attempts) => Ok(()),
        None if death.reason != DeathReason::Rejected => Ok(()),
        _ => Err(format!("a dead letter has the wrong failure text: {death:?}")),
    }
}
