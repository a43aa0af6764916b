//! The story of one message, and the answer that follows from it.

use crate::view::{Button, Count, Level, Sentence, Url, Verdict, join_with_and, shorten};
use crate::visit::{Selection, Visit};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_client::trace::{format_event, format_place, shown_events};
use quorate_client::v1::{self, PeekState, TraceEventKind as Kind};
use quorate_types::Permission::{Configure, Consume};
use quorate_types::mqtt::ClientId;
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
        let lines = shown_events(story).map(|event| {
            let mut text = Sentence::default()
                .link(&format_place(event), place_url(visit, event))
                .text(format!(": {}", describe(visit, event)));

            if matches!(event.kind(), Kind::Waiting | Kind::Retained) {
                text = text.text(visit.pause_mark(&visit.vhost, &event.queue));

                if visit.name() != event.topic && visit.may(Consume, &event.topic) {
                    text = text
                        .text(". ")
                        .link("Show its content", visit.link_to_message(&event.topic, event.offset));
                }
            }

            let level = Level::Warning
                .when(is_dropped(event) || matches!(event.kind(), Kind::DeadLettered | Kind::Requeued));
            Line { time: (event.at_ms > 0).then(|| visit.now().time(event.at_ms)), level, text }
        });

        Self { lines: lines.collect(), omitted_events: story.omitted_events }
    }
}

/// The answer is the most urgent fact: a dead letter, a drop, a waiting copy, or else the acks.
pub(super) fn verdict(visit: &Visit, question: Sentence, story: &v1::MessageStory) -> Verdict {
    let acked_by = BTreeSet::from_iter(
        story.events.iter().filter(|event| event.cause == "acked").map(|event| shorten(&format_place(event))),
    );
    let acked = match acked_by.len() {
        0 => String::new(),
        1..=3 => format!("{} acknowledged it.", join_with_and(&acked_by)),
        count => format!("{} acknowledged it.", (count as u64).counted("queue")),
    };

    if let Some((event, selection)) =
        story.events.iter().find_map(|event| Some((event, dead_letter(visit, story, event)?)))
    {
        let answer = format!("It is a dead letter in {}.", shorten(&event.queue));
        let evidence = format!("{acked} A retry sends it only to the queue where it failed.");
        return Verdict { buttons: actions(visit, &selection), ..Verdict::new(question, answer, evidence) };
    }

    let waiting = story.events.iter().find(|event| event.kind() == Kind::Waiting);
    let last = shown_events(story).next_back().filter(|_| acked.is_empty());

    match first_loss(story).or(waiting).or(last) {
        Some(event) => {
            let verb = if event.at_ms == 0 { "is" } else { "was" };
            Verdict::new(
                question,
                format!("In {}, it {verb} {}.", shorten(&format_place(event)), describe(visit, event)),
                acked,
            )
        }
        None if acked.is_empty() => Verdict::new(
            question,
            "No queue of this topic has it any more.",
            "The journal has no record of it.",
        ),
        None if story.omitted_events > 0 => {
            Verdict::new(question, "No queue has it any more.", format!("At least {acked}"))
        }
        None => Verdict::new(question, acked, "No queue still has to process it."),
    }
}

/// A queue that has acked the message has not lost it. Neither has a branch without a route, if another branch has stored it.
pub(super) fn first_loss(story: &v1::MessageStory) -> Option<&v1::TraceEvent> {
    let was_stored = story.events.iter().any(|event| matches!(event.kind(), Kind::Enqueued | Kind::Retained));

    shown_events(story).filter(|event| is_dropped(event)).find(|event| {
        let is_surplus = was_stored && ["unrouted", "duplicate"].contains(&event.cause.as_str());
        !is_surplus && !story.events.iter().any(|other| other.cause == "acked" && other.queue == event.queue)
    })
}

fn describe(visit: &Visit, event: &v1::TraceEvent) -> String {
    format_event(event, |at| visit.now().time(at))
}

fn is_dropped(event: &v1::TraceEvent) -> bool {
    matches!(event.kind(), Kind::Declined | Kind::Removed)
        && !["acked", "retention"].contains(&event.cause.as_str())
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
