//! Publishes a test message or a copy of a stored one, and cancels a scheduled message.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, Input};
use super::preview::Preview;
use crate::view::{Count, Url, preview, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{Metadata, parse_duration};
use quorate_client::{Destination, Message, PublisherOptions, Receipt};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::{Configure, Consume, Publish};
use std::time::Duration;

/// Long enough for an election. It is also the shortest session that the cluster allows.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Publish, visit.name())?;

    let dialog = Dialog::of_topic(visit, "Publish")
        .asking(
            format!("Publish a message to {}", shorten(visit.name())),
            "It is a real message: every matching queue receives it.",
        )
        .field(
            Field::new(visit, "routing_key", "Routing key", "")
                .hint("Words separated by dots, such as 7.paid."),
        )
        .command(
            visit.command("publish", visit.name()).argument("PAYLOAD").option("routing-key", "ROUTING-KEY"),
        );
    Ok(with_message_fields(dialog, visit))
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Publish, DEFAULT_EXCHANGE)?;

    let dialog = Dialog::of_queue(visit, "Publish")
        .asking(
            format!("Publish a message to {}", shorten(visit.name())),
            "It is a real message. Only this queue receives it, through the default exchange.",
        )
        .command(visit.command("publish", visit.name()).argument("PAYLOAD").flag("queue", true));
    Ok(with_message_fields(dialog, visit))
}

fn with_message_fields(dialog: Dialog, visit: &Visit) -> Dialog {
    let lines = |name, label| Field::new(visit, name, label, "").input(Input::Lines);

    dialog
        .field(lines("payload", "Payload"))
        .field(lines("headers", "Headers").hint("One NAME=TEXT on each line. Write NAME:=JSON for other types, such as retries:=3."))
        .field(lines("properties", "Properties").hint(
            "One NAME=VALUE on each line, such as content_type, correlation_id, message_id, reply_to, expiration or priority.",
        ))
        .field(Field::new(visit, "key", "Key", "").hint("Optional. It orders and compacts messages, and does not route them."))
        .field(Field::new(visit, "delay", "Delay", "").hint("Such as 10m. If empty, the message is delivered at once."))
}

pub(super) async fn publish(visit: &Visit) -> Result<Done, Failure> {
    publish_form(visit, Destination::Topic(visit.name().to_owned())).await
}

pub(super) async fn publish_to_queue(visit: &Visit) -> Result<Done, Failure> {
    publish_form(visit, Destination::Queue(visit.name().to_owned())).await
}

async fn publish_form(visit: &Visit, destination: Destination) -> Result<Done, Failure> {
    let params = &visit.params;
    let lines =
        |name| params.get(name).lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect();
    let metadata = Metadata { headers: lines("headers"), properties: lines("properties") };

    // Browsers send each line feed of a text area as CR LF.
    let payload = params.get("payload").replace("\r\n", "\n");
    let routing_key = params.given("routing_key");
    let key = params.given("key");
    let delay = params.given("delay");

    let command = visit
        .command("publish", visit.name())
        .argument(&payload)
        .flag("queue", matches!(destination, Destination::Queue(_)))
        .options("routing-key", routing_key)
        .options("key", key)
        .options("header", &metadata.headers)
        .options("property", &metadata.properties)
        .options("delay", delay);

    let message = Message::new(payload)
        .routing_key(routing_key.unwrap_or_default())
        .key(key.unwrap_or_default().to_owned())
        .delay(delay.map(parse_duration).transpose().map_err(Failure::invalid)?.unwrap_or_default());
    let message = metadata.apply(message).map_err(Failure::invalid)?;

    Ok(send(visit, &destination, message).await?.with_command(&command))
}

pub(super) async fn copy_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    if !visit.may(Publish, DEFAULT_EXCHANGE) {
        visit.require(Publish, visit.name())?;
    }
    let message = stored_message(visit).await?;

    let topic = shorten(visit.name());
    Ok(Dialog::of_topic(visit, "Publish")
        .asking(
            format!("Publish a copy of {topic}@{}?", visit.offset()?),
            "The copy has the same payload, headers and properties, and no deaths. The original stays where it is.",
        )
        .fact("Payload", preview(&message.payload))
        .field(Field::new(visit, "queue", "Queue", "").hint(format!(
            "If empty, the copy goes to {topic} with the same routing key, and every matching queue receives it."
        ))))
}

pub(super) async fn publish_copy(visit: &Visit) -> Result<Done, Failure> {
    let destination = match visit.params.given("queue") {
        Some(queue) => Destination::Queue(queue.trim().to_owned()),
        None => Destination::Topic(visit.name().to_owned()),
    };

    send(visit, &destination, stored_message(visit).await?.fresh_copy()).await
}

async fn stored_message(visit: &Visit) -> Result<Message, Failure> {
    let stored = visit.client.message_at(visit.name(), visit.offset()?).await?;

    stored.map(|stored| stored.message).ok_or_else(|| Failure::invalid("the message is no longer retained"))
}

async fn send(visit: &Visit, destination: &Destination, message: Message) -> Result<Done, Failure> {
    visit.client.check_destination(destination).await?;

    let options = PublisherOptions {
        timeout: PUBLISH_TIMEOUT,
        session_timeout: PUBLISH_TIMEOUT,
        mandatory: matches!(destination, Destination::Queue(_)),
        ..Default::default()
    };
    let receipt =
        visit.client.publisher(options).publish(destination.topic(), destination.address(message)).await?;

    Ok(match destination {
        Destination::Queue(queue) => {
            // A stream has no page of a queue.
            let has_page = receipt.routed > 0 && visit.viewer.sees(&visit.vhost, queue);
            let next = if has_page { visit.link_to("/queue", queue) } else { visit.link("/queues") };
            Done::new(next, format!("The message is published to {}.", shorten(queue)))
        }
        Destination::Topic(topic) => Done::new(page_of(visit, topic, &receipt), describe(&receipt)),
    })
}

fn describe(receipt: &Receipt) -> String {
    match (receipt.discarded, u64::from(receipt.routed)) {
        (1.., _) => "The message was discarded, because no binding matched it and the topic retains nothing."
            .to_owned(),
        (0, 0) => format!("The message is stored at offset {}.", receipt.offset),
        (0, routed) => format!(
            "The message is stored at offset {}, and {} received it.",
            receipt.offset,
            routed.counted_exactly("queue")
        ),
    }
}

/// The page of a published message, or else of its topic.
fn page_of(visit: &Visit, topic: &str, receipt: &Receipt) -> Url {
    if receipt.discarded > 0 || !visit.may(Consume, topic) {
        return visit.link_to("/topic", topic);
    }

    visit.link_to_message(topic, receipt.offset)
}

pub(super) async fn cancel_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let topic = visit.name();
    let offset = visit.offset()?;
    visit.require(Configure, topic)?;
    let stored = visit.client.describe_topic(topic).await?.topic.unwrap_or_default();

    let mut dialog = Dialog::of_topic(visit, "Cancel").confirming(Preview::of_topic(&stored)).asking(
        format!("Cancel the scheduled message {}@{offset}?", shorten(topic)),
        "No queue of this topic will receive it. A copy that was forwarded to another topic must be cancelled there.",
    );
    // The viewer may lack the permission to look at the message.
    if let Ok(Some(stored)) = visit.client.message_at(topic, offset).await {
        dialog = dialog.fact("Payload", preview(&stored.message.payload));
    }
    Ok(dialog
        .fact("Undo", "This cannot be undone, but you can publish the message again.")
        .dangerous(visit, "name of the topic", "Cancel 1 message")
        .command(visit.command("topic cancel", topic).argument(offset)))
}

pub(super) async fn cancel(visit: &Visit) -> Result<Done, Failure> {
    let queues = u64::from(visit.client.cancel_scheduled(visit.name(), visit.offset()?).await?);
    let text = format!("The message was cancelled in {}.", queues.counted_exactly("queue"));
    Ok(Done::new(visit.link_to("/topic", visit.name()), text))
}
