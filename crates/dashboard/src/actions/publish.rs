//! Publishes a test message, and cancels a scheduled one.

use super::dialog::{Dialog, Field, Input};
use super::{Done, require_typed_name};
use crate::view::{Count, preview, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::parse_duration;
use quorate_client::{Message, PublisherOptions};
use quorate_types::Permission::{Configure, Consume, Publish};
use std::time::Duration;

/// Long enough for an election. It is also the shortest session that the cluster allows.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Publish, visit.name())?;
    Ok(Dialog::of_topic(visit, "Publish")
        .asking(
            format!("Publish a message to {}", shorten(visit.name())),
            "It is a real message: every matching subscription receives it.",
        )
        .field(Field::new(visit, "payload", "Payload", "").input(Input::Lines))
        .field(Field::new(visit, "subject", "Subject", "").hint("Words separated by dots, such as 7.paid."))
        .field(Field::new(visit, "key", "Key", ""))
        .field(
            Field::new(visit, "headers", "Headers", "")
                .input(Input::Lines)
                .hint("One NAME=VALUE on each line."),
        )
        .field(
            Field::new(visit, "delay", "Delay", "")
                .hint("Such as 10m. If empty, the message is delivered at once."),
        )
        .command(visit.command("publish", visit.name()).argument("PAYLOAD").option("subject", "SUBJECT")))
}

pub(super) async fn publish(visit: &Visit) -> Result<Done, Failure> {
    let (topic, given) =
        (visit.name(), |name| Some(visit.params.get(name)).filter(|value| !value.is_empty()));
    // Browsers send each line feed of a text area as CR LF.
    let payload = visit.params.get("payload").replace("\r\n", "\n");
    let headers: Vec<&str> =
        visit.params.get("headers").lines().filter(|line| !line.trim().is_empty()).collect();
    let command = visit.command("publish", topic).argument(&payload).options("subject", given("subject"));
    let command =
        command.options("key", given("key")).options("header", &headers).options("delay", given("delay"));
    let delay = given("delay").map(parse_duration).transpose().map_err(Failure::invalid)?.unwrap_or_default();
    let mut message = Message::new(payload)
        .subject(visit.params.get("subject"))
        .key(visit.params.get("key").to_owned())
        .delay(delay);
    for line in headers {
        let (name, value) =
            line.split_once('=').ok_or_else(|| Failure::invalid("each header must be NAME=VALUE"))?;
        message = message.header(name, value.to_owned());
    }
    let options =
        PublisherOptions { timeout: PUBLISH_TIMEOUT, session_timeout: PUBLISH_TIMEOUT, ..Default::default() };
    let receipt = visit.client.publisher(options).publish(topic, message).await?;
    let text = match (receipt.discarded, u64::from(receipt.routed)) {
        (1.., _) => "The message was discarded, because no binding matched it and the topic retains nothing."
            .to_owned(),
        (0, 0) => format!("The message is stored at offset {}.", receipt.offset),
        (0, routed) => format!(
            "The message is stored at offset {}, and {} received it.",
            receipt.offset,
            routed.counted_exactly("subscription")
        ),
    };
    let shards = visit.sample.status.groups.iter().filter(|group| group.namespace == visit.namespace);
    let shard =
        (0..).zip(shards).find(|(_, group)| group.id == receipt.group.get()).map_or(0, |(shard, _)| shard);
    let next = if receipt.discarded == 0 && visit.may(Consume, topic) {
        visit.link_to_message(topic, shard, receipt.offset)
    } else {
        visit.link_to("/topic", topic)
    };
    Ok(Done::new(next, text).with_command(&command))
}

pub(super) async fn cancel_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (topic, offset, client) = (visit.name(), visit.offset()?, visit.shard_client());
    visit.require(Configure, topic)?;
    let mut dialog = Dialog::of_topic(visit, "Cancel").asking(
        format!("Cancel the scheduled message {}@{offset}?", shorten(topic)),
        "No subscription of this topic will receive it. A copy that was forwarded to another topic must be cancelled there.",
    );
    // The viewer may lack the permission to look at the message.
    if let Some(stored) = client.trace(topic, offset, false).await.ok().and_then(|trace| trace.message) {
        dialog = dialog.fact("Payload", preview(&stored.message.payload));
    }
    Ok(dialog
        .fact("Undo", "This cannot be undone, but you can publish the message again.")
        .dangerous(visit, "name of the topic", "Cancel 1 message")
        .command(
            visit
                .command("topic cancel", topic)
                .argument(offset)
                .options("shard", visit.named_shard(visit.shard_of_message())),
        ))
}

pub(super) async fn cancel(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    let subscriptions =
        u64::from(visit.shard_client().cancel_scheduled(visit.name(), visit.offset()?).await?);
    let text = format!("The message was cancelled in {}.", subscriptions.counted_exactly("subscription"));
    Ok(Done::new(visit.link_to("/topic", visit.name()), text))
}
