//! The story of one message, and the answer that follows from it.

use super::SettingRemedy;
use crate::diagnosis::{Wording, describe_fate, is_dropped};
use crate::view::{Button, Count, Level, Sentence, Url, Verdict};
use crate::visit::{Selection, Visit};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_client::trace::{format_event, format_place, rows};
use quorate_client::v1::{self, PeekState, TraceEventKind as Kind};
use quorate_types::Permission::{Configure, Consume};
use quorate_types::mqtt::ClientId;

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

/// The answer has the fate of the message in every queue. The buttons are for a dead letter, or else for a message that keeps failing.
pub(super) async fn verdict(visit: &Visit, question: Sentence, story: &v1::MessageStory) -> Verdict {
    let answer = fate(visit, story);
    let origin = describe_publish(visit, story);

    if let Some(selection) = first_dead_letter(visit, story) {
        let evidence = origin.text("A retry sends it only to the queue where it failed.");
        return Verdict { buttons: actions(visit, &selection), ..Verdict::new(question, answer, evidence) };
    }

    let evidence = if story.events.is_empty() {
        "The journal has no record of it."
    } else if story.omitted_events > 0 {
        "Its history is too long to be complete."
    } else {
        ""
    };
    let waiting = story.events.iter().filter(|event| event.kind() == Kind::Waiting);
    let buttons = match waiting.max_by_key(|event| event.attempts) {
        Some(most_tried) => Vec::from_iter(set_aside_button(visit, most_tried).await),
        None => Vec::new(),
    };
    Verdict { buttons, ..Verdict::new(question, answer, origin.text(evidence)) }
}

/// See [`describe_fate`].
pub(super) fn fate(visit: &Visit, story: &v1::MessageStory) -> String {
    let wording = Wording {
        is_dead_letter: &|event| dead_letter(visit, story, event).is_some(),
        format_time: &|at| visit.now().time(at),
    };

    describe_fate(story, &wording)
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
    if event.attempts < 2 {
        return None;
    }
    let declaration = visit.client.describe_queue(&event.queue).await.ok()?.settings();

    SettingRemedy::SetAside
        .button(visit, &event.queue, &declaration)
        .filter(|_| SettingRemedy::SetAside.helps(&declaration))
}

/// The first copy that waits as a dead letter.
pub(super) fn first_dead_letter(visit: &Visit, story: &v1::MessageStory) -> Option<Selection> {
    story.events.iter().find_map(|event| dead_letter(visit, story, event))
}

fn describe(visit: &Visit, event: &v1::TraceEvent) -> String {
    format_event(event, |at| visit.now().time(at))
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
