//! Moves a queue to another position. The first dialog asks for the position, and the second for a confirmation.

use super::dialog::Dialog;
use super::field::{Field, Input};
use super::preview::Preview;
use super::{Done, queue_to_change};
use crate::diagnosis::describe_retention;
use crate::view::{Count, shorten, without_grouping};
use crate::visit::{Failure, Visit};
use futures::future::join_all;
use quorate_client::syntax::parse_start;
use quorate_client::{Start, v1};
use std::collections::BTreeSet;

/// The dialog describes the retention of this many topics.
const TOPICS_DESCRIBED_MAX: usize = 10;

/// The position as it is typed on the command line. The choices that end in a colon are completed by the field `at`.
fn position(visit: &Visit) -> String {
    let to = visit.params.get("to");
    let at = if to.ends_with(':') { visit.params.get("at").trim() } else { "" };

    format!("{to}{}", without_grouping(at))
}

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    if !queue.can_replay {
        return Err(Failure::invalid(
            "no topic of this queue retains messages, so a seek could only delete them",
        ));
    }

    let (name, position) = (visit.name(), position(visit));
    let destination = match parse_start(&position) {
        Ok(Start::Latest) => "the end".to_owned(),
        Ok(Start::Earliest) => "the oldest retained message".to_owned(),
        Ok(Start::Offset(offset)) => format!("offset {}", offset.grouped()),
        Ok(Start::Time(time)) => format!("{} UTC", visit.now().time(time.get())),
        Err(error) => {
            return Ok(ask_for_position(visit, (!position.is_empty()).then_some(error)));
        }
    };
    let unsettled = queue.counters().unsettled();
    let oldest = visit.oldest_from(queue.oldest_stored_ms);
    let consequence = if position == "latest" {
        "It then receives only new messages."
    } else {
        "It then receives the retained messages from there on, even if it has already acknowledged them."
    };
    let target = parse_start(&position).map_err(Failure::invalid)?;
    let lost_count = visit.client.preview_seek(name, target).await?;
    let lost = match lost_count {
        0 => "none of them".to_owned(),
        count => format!("up to {} of them", count.grouped()),
    };

    let mut dialog = Dialog::of_queue(visit, "Seek")
        .asking(format!("Move {} to {destination}?", shorten(name)), consequence)
        .confirming(Preview::of_queue(&queue).and(&queue.bindings).counting(&[unsettled, lost_count]))
        .fact("Removed", format!("{}{oldest}", unsettled.counted_exactly("unsettled message")))
        .fact("Deleted for good", lost);
    for (topic, details) in bound_topics(visit, &queue).await {
        let config = details.as_ref().map(v1::Topic::config);
        let retention =
            config.as_ref().map_or("has a retention that you may not see".to_owned(), describe_retention);
        dialog = dialog.fact("Topic", format!("{} {retention}", shorten(&topic)));
    }
    Ok(dialog
        .fact(
            "Delivered again",
            "only the messages from this position on, and only if their topic retains them",
        )
        .fact(
            "Not delivered again",
            "older messages, including older dead letters that were retried and are still unsettled",
        )
        .dangerous(visit, "name of the queue", "Move the queue")
        .command(visit.command("queue seek", name).argument(position).flag("yes", true)))
}

/// The first topics that a queue is bound to. A description is `None` if the viewer may not see it, or if the call fails.
async fn bound_topics(visit: &Visit, queue: &v1::Queue) -> Vec<(String, Option<v1::Topic>)> {
    let names: BTreeSet<String> = queue.bindings.iter().map(|binding| binding.topic.clone()).collect();
    let describe = async |name: String| {
        let details = visit.client.describe_topic(&name).await.ok();
        (name, details.and_then(|details| details.topic))
    };

    join_all(names.into_iter().take(TOPICS_DESCRIBED_MAX).map(describe)).await
}

fn ask_for_position(visit: &Visit, error: Option<String>) -> Dialog {
    let targets = [
        ("time:", "a time"),
        ("offset:", "an offset"),
        ("earliest", "the oldest retained message"),
        ("latest", "the end"),
    ];
    let choices = targets.map(|(value, text)| (value.to_owned(), text.to_owned()));
    let hint = error.unwrap_or_else(|| "A time is in UTC, such as 2026-01-31 12:00:00.".to_owned());
    let mut dialog = Dialog::of_queue(visit, "Seek")
        .asking(
            format!("Where should {} continue?", shorten(visit.name())),
            "The next page says what will happen, and asks you to confirm.",
        )
        .field(Field::new(visit, "to", "Continue at", "").input(Input::Choice(choices.into())))
        .field(Field::new(visit, "at", "Time or offset", "").hint(hint))
        .command(visit.command("queue seek", visit.name()).argument("WHERE"))
        .first_step();
    dialog.target = visit.link_to("/actions/seek", visit.name());
    dialog
}

pub(super) async fn seek(visit: &Visit) -> Result<Done, Failure> {
    let to = parse_start(&position(visit)).map_err(Failure::invalid)?;
    let removed = visit.client.seek_queue(visit.name(), to).await?.counted_exactly("unsettled message");
    let text = format!("{} was moved. The seek removed {removed}.", shorten(visit.name()));
    Ok(Done::new(visit.link_to("/queue", visit.name()), text))
}
