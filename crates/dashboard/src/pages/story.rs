//! The story of one message, and the answer that follows from it.

use super::SettingRemedy;
use crate::view::{Button, Count, Level, Sentence, Url, Verdict, join_with_and, shorten};
use crate::visit::{Selection, Visit};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_client::trace::{format_event, format_place, rows, shown_events};
use quorate_client::v1::{self, PeekState, TraceEventKind as Kind};
use quorate_types::Permission::{Configure, Consume};
use quorate_types::mqtt::ClientId;
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Template)]
#[template(path = "parts/story.html")]
pub(super) struct Story {
    lines: Vec<Line>,
    omitted_events: u64,
}

struct Line {
    /// `None` for the present state.
    time: Option<String>,
    level: Level,
    text: Sentence,
}

impl HtmlSafe for Story {}

impl Story {
    pub(super) fn new(visit: &Visit, story: &v1::MessageStory) -> Self {
        let lines = rows(story).into_iter().map(|row| {
            let event = row.last;
            let mut text = Sentence::default()
                .link(&format_place(event), place_url(visit, event))
                .text(format!(": {}", row.format(|at| visit.now().time(at))));

            if matches!(event.kind(), Kind::Waiting | Kind::Retained) {
                text = text.text(visit.pause_mark(&visit.vhost, &event.queue));

                if visit.name() != event.topic && visit.may(Consume, &event.topic) {
                    text = text
                        .text(". ")
                        .link("Show its content", visit.link_to_message(&event.topic, event.offset));
                }
            }

            let has_failed =
                |event| is_dropped(event) || matches!(event.kind(), Kind::DeadLettered | Kind::Requeued);
            let level = Level::Warning.when(event.cause != "acked" && row.events().any(has_failed));
            Line { time: row.time_ms().map(|at| visit.now().time(at)), level, text }
        });

        Self { lines: lines.collect(), omitted_events: story.omitted_events }
    }
}

/// The answer is the most urgent fact: a dead letter, a drop, a waiting copy, or else the acks.
pub(super) async fn verdict(visit: &Visit, question: Sentence, story: &v1::MessageStory) -> Verdict {
    let ends = [describe_ends(story, false), describe_ends(story, true)];
    let ends = Vec::from_iter(ends.into_iter().flatten()).join(" ");
    let origin = describe_publish(visit, story);

    if let Some((event, selection)) = first_dead_letter(visit, story) {
        let answer = format!("It is a dead letter in {}.", shorten(&event.queue));
        let evidence = origin.text(format!("{ends} A retry sends it only to the queue where it failed."));
        return Verdict { buttons: actions(visit, &selection), ..Verdict::new(question, answer, evidence) };
    }

    let waiting = story.events.iter().filter(|event| event.kind() == Kind::Waiting);
    let most_tried = waiting.min_by_key(|event| Reverse(event.attempts));
    let last = shown_events(story).next_back().filter(|_| ends.is_empty());

    let Some(event) = first_loss(story).or(most_tried).or(last) else {
        let (answer, evidence) = match ends.as_str() {
            "" => ("No queue of this topic has it any more.", "The journal has no record of it.".to_owned()),
            _ if story.omitted_events > 0 => ("No queue has it any more.", format!("At least {ends}")),
            _ => (ends.as_str(), "No other queue has received it.".to_owned()),
        };
        return Verdict::new(question, answer, origin.text(evidence));
    };

    let verb = if event.at_ms == 0 { "is" } else { "was" };
    let answer = format!("In {}, it {verb} {}.", shorten(&format_place(event)), describe(visit, event));
    let buttons = Vec::from_iter(set_aside_button(visit, event).await);
    Verdict { buttons, ..Verdict::new(question, answer, origin.text(ends)) }
}

/// Such as "billing acknowledged it.". `None` if no queue has ended the message in this way.
fn describe_ends(story: &v1::MessageStory, is_auto_acked: bool) -> Option<String> {
    let acks =
        story.events.iter().filter(|event| event.cause == "acked" && event.is_auto_acked == is_auto_acked);
    let places = BTreeSet::from_iter(acks.map(|event| shorten(&format_place(event))));

    let subject = match places.len() {
        0 => return None,
        1..=3 => join_with_and(&places),
        count => (count as u64).counted("queue"),
    };
    let end = if is_auto_acked { "sent it without waiting for an ack" } else { "acknowledged it" };
    Some(format!("{subject} {end}."))
}

/// Names the routing key, which explains a wrong route together with the bindings. Empty if the viewer may not see the key.
fn describe_publish(visit: &Visit, story: &v1::MessageStory) -> Sentence {
    let published =
        story.events.iter().find(|event| event.kind() == Kind::Published && event.routing_key.is_some());

    published.map_or_else(Sentence::default, |event| {
        Sentence::from(format!("It was {} to ", describe(visit, event)))
            .link(&format_place(event), place_url(visit, event))
            .text(". ")
    })
}

/// The button for a message that keeps failing. The page is useful without it, so a failure is ignored.
async fn set_aside_button(visit: &Visit, event: &v1::TraceEvent) -> Option<Button> {
    if event.kind() != Kind::Waiting || event.attempts < 2 {
        return None;
    }
    let config = visit.client.describe_queue(&event.queue).await.ok()?.config();

    SettingRemedy::SetAside
        .button(visit, &event.queue, &config)
        .filter(|_| SettingRemedy::SetAside.helps(&config))
}

/// The first copy that waits as a dead letter.
pub(super) fn first_dead_letter<'a>(
    visit: &Visit,
    story: &'a v1::MessageStory,
) -> Option<(&'a v1::TraceEvent, Selection)> {
    story.events.iter().find_map(|event| Some((event, dead_letter(visit, story, event)?)))
}

/// A queue that has acked the message has not lost it. Neither has a branch without a route, if another branch has stored it.
pub(super) fn first_loss(story: &v1::MessageStory) -> Option<&v1::TraceEvent> {
    let was_stored = story.events.iter().any(|event| matches!(event.kind(), Kind::Enqueued | Kind::Retained));

    shown_events(story).filter(|event| is_dropped(event)).find(|event| {
        let is_surplus = was_stored && event.cause == "unrouted";
        !is_surplus && !story.events.iter().any(|other| other.cause == "acked" && other.queue == event.queue)
    })
}

fn describe(visit: &Visit, event: &v1::TraceEvent) -> String {
    format_event(event, |at| visit.now().time(at))
}

fn is_dropped(event: &v1::TraceEvent) -> bool {
    matches!(event.kind(), Kind::Declined | Kind::Removed)
        && !["acked", "retention", "duplicate"].contains(&event.cause.as_str())
}

fn place_url(visit: &Visit, event: &v1::TraceEvent) -> Url {
    match ClientId::of_queue(&event.queue) {
        Some(client) => visit.link_to("/mqtt-session", client.as_str()),
        None if event.queue.is_empty() => visit.link_to("/topic", &event.topic),
        None => visit.link_to("/queue", &event.queue),
    }
}

/// Selects a waiting copy, if it is a dead letter. It is either still in its origin, or was moved to a queue that collects such.
fn dead_letter(visit: &Visit, story: &v1::MessageStory, event: &v1::TraceEvent) -> Option<Selection> {
    let status = event.status.as_ref()?;
    let was_moved = !story.events.iter().any(|other| {
        other.kind() == Kind::Published && other.topic == event.topic && other.offset == event.offset
    });
    let is_queued = status.state() == PeekState::Ready
        && was_moved
        && visit.health_of(&event.queue).queued_dead_letters > 0;

    let mut selection = Selection::new(&event.queue, is_queued);
    selection.push(status.position, status.position);
    (is_queued || status.state() == PeekState::Dead).then_some(selection)
}

fn actions(visit: &Visit, selection: &Selection) -> Vec<Button> {
    if !visit.may(Configure, selection.queue()) {
        return Vec::new();
    }
    let retry = Button::post("Retry", selection.url(visit, "/actions/retry")).primary();
    let discard = Button::link("Discard", selection.url(visit, "/actions/discard"));

    selection.may_retry(visit).then_some(retry).into_iter().chain([discard]).collect()
}
