//! Sums up all events of a message in a headline.
//!
//! Every queue that has had the message is in it. Deaths come first, so that the ack of a dead letter never hides its cause.

use crate::view::{Count, join_with_and, shorten};
use quorate_client::trace::{format_event, format_place, rows, shown_events};
use quorate_client::v1::{self, TraceEventKind as Kind};
use std::collections::BTreeSet;

/// A sentence names this many places or messages, and counts more.
const NAMED_MAX: usize = 3;
/// The most sentences of one kind, and the most different fates of the messages with one ID.
const SENTENCES_MAX: usize = 4;

/// The facts about the events of a story that only the caller knows.
pub(crate) struct Wording<'a> {
    /// Whether a waiting copy is a dead letter.
    pub(crate) is_dead_letter: &'a dyn Fn(&v1::TraceEvent) -> bool,
    /// Receives milliseconds since 1970.
    pub(crate) format_time: &'a dyn Fn(u64) -> String,
}

/// Such as "In billing, it was dead-lettered: rejected. failed acknowledged it."
pub(crate) fn describe_fate(story: &v1::MessageStory, wording: &Wording<'_>) -> String {
    let select = |is_wanted: &dyn Fn(&v1::TraceEvent) -> bool| {
        Vec::from_iter(shown_events(story).filter(|event| is_wanted(event)))
    };
    let is_waiting = |event: &v1::TraceEvent| event.kind() == Kind::Waiting;

    let mut sentences = wording.describe(&select(&|event| event.kind() == Kind::DeadLettered));
    sentences.extend(wording.describe(&Vec::from_iter(losses(story))));

    let dead_letters = select(&|event| is_waiting(event) && (wording.is_dead_letter)(event));
    sentences.extend(name_places(&dead_letters).map(|places| format!("It is a dead letter in {places}.")));
    sentences
        .extend(wording.describe(&select(&|event| is_waiting(event) && !(wording.is_dead_letter)(event))));

    for (is_auto_acked, end) in [(false, "acknowledged it"), (true, "sent it without waiting for an ack")] {
        let acks = select(&|event| event.cause == "acked" && event.is_auto_acked == is_auto_acked);
        sentences.extend(name_places(&acks).map(|places| format!("{places} {end}.")));
    }

    let last_events =
        rows(story).into_iter().map(|row| row.last).filter(|last| !has_left(story, &last.queue));
    sentences.extend(wording.describe(&Vec::from_iter(last_events.filter(|event| is_undecided(event)))));
    if sentences.is_empty() {
        sentences = wording.describe(shown_events(story).next_back().as_slice());
    }

    if sentences.is_empty() {
        "No queue of this topic has it any more.".to_owned()
    } else {
        sentences.join(" ")
    }
}

/// Joins the fates of several messages, which are numbered from 1. Messages with the same fate share its sentences.
pub(crate) fn describe_fates(fates: &[String]) -> String {
    let numbered = fates.iter().zip(1_u64..);
    let groups = group_by_key(numbered, |(fate, _)| (*fate).clone());

    let sentences = groups.iter().take(SENTENCES_MAX).map(|(fate, members)| match members.len() {
        1 => format!("Message {}: {fate}", members[0].1),
        2..=NAMED_MAX => {
            format!("Messages {}: {fate}", join_with_and(members.iter().map(|(_, number)| number)))
        }
        count => format!("{count} of them: {fate}"),
    });
    let rest = (groups.len() > SENTENCES_MAX).then(|| "The fates of the others are below.".to_owned());

    Vec::from_iter(sentences.chain(rest)).join(" ")
}

/// The events in which a copy was dropped. A branch without a route has lost nothing if another branch has stored the message.
pub(crate) fn losses(story: &v1::MessageStory) -> impl Iterator<Item = &v1::TraceEvent> {
    let was_stored = story.events.iter().any(|event| matches!(event.kind(), Kind::Enqueued | Kind::Retained));

    shown_events(story).filter(move |event| is_dropped(event) && !(was_stored && event.cause == "unrouted"))
}

/// Whether a copy has ended without an ack, and was not passed on.
pub(crate) fn is_dropped(event: &v1::TraceEvent) -> bool {
    matches!(event.kind(), Kind::Declined | Kind::Removed)
        && !["acked", "retention", "duplicate"].contains(&event.cause.as_str())
}

/// Whether the message was last passed on from this queue. The history does not show that event.
fn has_left(story: &v1::MessageStory, queue: &str) -> bool {
    story.events.iter().rfind(|event| event.queue == queue).is_some_and(|event| event.cause == "moved")
}

/// Whether the last event in a place is none of the usual ends, for example because the journal has a gap.
fn is_undecided(event: &v1::TraceEvent) -> bool {
    event.cause == "duplicate"
        || matches!(
            event.kind(),
            Kind::Enqueued | Kind::Requeued | Kind::Redriven | Kind::NotReached | Kind::Unknown
        )
}

impl Wording<'_> {
    /// One sentence for each different thing that has happened, with its places.
    fn describe(&self, events: &[&v1::TraceEvent]) -> Vec<String> {
        let groups = group_by_key(events.iter().copied(), |event| {
            format_event(&v1::TraceEvent { consumer: String::new(), ..(*event).clone() }, self.format_time)
        });

        let sentences = groups.iter().take(SENTENCES_MAX).map(|(phrase, members)| {
            // The consumer matters while it holds the message. The history below names the earlier ones.
            let is_present = members[0].at_ms == 0;
            let phrase = match members[..] {
                [only] if is_present => &format_event(only, self.format_time),
                _ => phrase,
            };
            let verb = if is_present { "is" } else { "was" };
            format!("In {}, it {verb} {phrase}.", name_places(members).unwrap_or_default())
        });
        let rest = (groups.len() > SENTENCES_MAX).then(|| "The history below has more of these.".to_owned());

        sentences.chain(rest).collect()
    }
}

/// Such as "audit and billing", or "7 queues". `None` without an event.
fn name_places(events: &[&v1::TraceEvent]) -> Option<String> {
    let places = BTreeSet::from_iter(events.iter().map(|event| shorten(&format_place(event))));

    match places.len() {
        0 => None,
        1..=NAMED_MAX => Some(join_with_and(places)),
        count => Some((count as u64).counted("queue")),
    }
}

/// The groups are in the order of their first items.
fn group_by_key<T>(items: impl Iterator<Item = T>, key_of: impl Fn(&T) -> String) -> Vec<(String, Vec<T>)> {
    let mut groups: Vec<(String, Vec<T>)> = Vec::new();

    for item in items {
        let key = key_of(&item);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, members)) => members.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

#[cfg(test)]
#[path = "fates_tests.rs"]
mod tests;
