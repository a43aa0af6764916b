//! Invariant: the trace of each confirmed message of the [mixture](crate::workload::mixture) is complete, and agrees with what its
//! clients saw. Only a reported gap excuses a missing event.

use super::Violation;
use super::fates::Ledger;
use quorate_client::v1::{self, TraceEventKind as Kind};
use quorate_types::simulation::reached;
use std::collections::BTreeSet;

/// Checks the answers of two nodes for one message, after the consumers have drained the mixture.
pub(crate) fn check(
    ledger: &Ledger,
    number: usize,
    answers: &[v1::TraceResponse; 2],
) -> Result<(), Violation> {
    let faults = answers.iter().map(|answer| find_fault(ledger, number, answer));

    match faults.chain([find_difference(answers)]).flatten().next() {
        Some(fault) => Err(Violation::new("traces", format!("message {number} {fault}: {answers:?}"))),
        None => Ok(()),
    }
}

fn find_fault(ledger: &Ledger, number: usize, answer: &v1::TraceResponse) -> Option<String> {
    let events = Vec::from_iter(answer.stories.iter().flat_map(|story| &story.events));
    let invented = events.iter().find(|event| {
        ledger.queues.get(event.queue.as_str()).is_some_and(|queue| match event.cause.as_str() {
            "acked" => !queue.acked.contains(&number),
            "rejected" => !queue.rejected.contains(&number),
            _ => false,
        })
    });
    if let Some(event) = invented {
        return Some(format!("was never {} in {}", event.cause, event.queue));
    }

    let start_ms = events
        .first()
        .filter(|event| event.topic == ledger.messages[number].topic)
        .map_or(0, |event| event.at_ms);
    if answer.gaps.iter().any(|gap| gap.until_ms >= start_ms) {
        reached("trace with a gap");
        return None;
    }

    // A link publishes the message again.
    if answer.stories.iter().filter(|story| story.events[0].topic == ledger.messages[number].topic).count()
        != 1
        && !answer.has_more
    {
        return Some("was not published once".to_owned());
    }
    if answer.has_more || answer.stories.iter().any(|story| story.omitted_events > 0) {
        return None;
    }
    reached("trace checked");
    find_missing_event(ledger, number, &events)
}

fn find_missing_event(ledger: &Ledger, number: usize, events: &[&v1::TraceEvent]) -> Option<String> {
    let count = |queue: &str, kind| {
        events.iter().filter(|event| event.queue == queue && event.kind() == kind).count()
    };

    for queue in
        BTreeSet::from_iter(events.iter().map(|event| &event.queue).filter(|queue| !queue.is_empty()))
    {
        if count(queue, Kind::Enqueued) != count(queue, Kind::Removed) + count(queue, Kind::Waiting) {
            return Some(format!("does not have one fate for each copy in {queue}"));
        }
    }
    if events.iter().all(|event| matches!(event.kind(), Kind::Published | Kind::Forwarded)) {
        return Some("has neither a copy nor a reason".to_owned());
    }

    let consumed = ledger
        .queues
        .iter()
        .filter(|(_, queue)| queue.acked.contains(&number) || queue.rejected.contains(&number));
    let witnessed = ledger.topics.iter().filter(|(_, topic)| topic.witnessed.contains(&number));
    let unknown = consumed.map(|(name, _)| name).chain(witnessed.map(|(name, _)| name)).find(|name| {
        count(name, Kind::Enqueued) == 0
            && events.iter().all(|event| quorate_topology::stream_name(&event.topic) != Some(name))
    });
    if let Some(queue) = unknown {
        return Some(format!("was delivered from {queue}, but never queued there"));
    }

    let mut origins = ledger.moved.iter().filter(|(_, moved)| *moved == number).map(|(queue, _)| queue);
    origins.find(|queue| count(queue, Kind::DeadLettered) == 0).map(|queue| format!("never died in {queue}"))
}

/// Replicas record the same events. The second answer can have newer ones, and other names of clients.
fn find_difference(answers: &[v1::TraceResponse; 2]) -> Option<String> {
    let is_whole = answers
        .iter()
        .all(|answer| answer.gaps.is_empty() && answer.stories.iter().all(|story| story.omitted_events == 0));
    let [earlier, later] = answers.each_ref().map(|answer| {
        let past = answer.stories.iter().flat_map(|story| &story.events).filter(|event| event.at_ms > 0);
        Vec::from_iter(past.map(|event| v1::TraceEvent { client: String::new(), ..event.clone() }))
    });

    (is_whole && earlier.iter().any(|event| !later.contains(event)))
        .then(|| "has different stories on two nodes".to_owned())
}
