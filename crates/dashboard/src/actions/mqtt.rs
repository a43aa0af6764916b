//! Deletes MQTT sessions and retained messages. The request parameter `name` is a client ID, or a topic name or filter.

use super::Done;
use super::dialog::Dialog;
use super::fate::unless_hidden;
use super::preview::Preview;
use crate::pages::Tab;
use crate::view::{Count, preview, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::v1;
use quorate_types::Permission::Configure;
use quorate_types::mqtt::TOPIC;

pub(super) async fn delete_session_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let session = visit.client.describe_mqtt_session(visit.name()).await?.session.unwrap_or_default();
    visit.require(Configure, &session.queue)?;

    let queue = visit.client.describe_queue(&session.queue).await?;
    let count = session.waiting + session.unacked;
    let messages = count.counted_exactly("message");

    Ok(Dialog::of_object(visit, (Tab::Connections, "/mqtt-session"), "Delete")
        .confirming(Preview::of_queue(&queue).counting(&[count, session.subscriptions]))
        .asking(
            format!("Delete the session of {}?", shorten(visit.name())),
            "A connected client is disconnected, and its will is published. When the client returns, it must subscribe again.",
        )
        .fact("Deleted", format!("{messages} and {}", session.subscriptions.counted("subscription")))
        .dangerous(visit, "client ID", "Delete the session")
        .command(visit.command("mqtt delete-session", visit.name())))
}

pub(super) async fn delete_session(visit: &Visit) -> Result<Done, Failure> {
    visit.client.delete_mqtt_session(visit.name()).await?;

    Ok(Done::new(
        visit.link("/mqtt-sessions"),
        format!("The session of {} is deleted.", shorten(visit.name())),
    ))
}

pub(super) async fn delete_retained_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Configure, TOPIC)?;

    let request = v1::ListRetainedMessagesRequest { filter: visit.name().to_owned(), ..Default::default() };
    let retained = unless_hidden(visit.client.retained_messages(request).await)?.unwrap_or_default().messages;
    let newest = retained.iter().max_by_key(|message| message.stored_ms);

    // A message that replaces another one is a later message too.
    let amounts = [retained.len() as u64, newest.map_or(0, |message| message.stored_ms)];
    let mut dialog = Dialog::new(visit, Tab::Connections, "Delete a retained message");
    if let Some(message) = newest {
        dialog = dialog
            .fact("Stored", visit.now().time(message.stored_ms))
            .fact("Payload", preview(&message.payload));
    }

    Ok(dialog
        .confirming(Preview::default().counting(&amounts))
        .asking(
            format!("Delete what is retained for {}?", shorten(visit.name())),
            "New subscribers no longer receive it. Current subscribers are not informed.",
        )
        .dangerous(visit, "topic name", "Delete the message")
        .command(visit.command("mqtt delete-retained", visit.name())))
}

pub(super) async fn delete_retained(visit: &Visit) -> Result<Done, Failure> {
    let messages = visit.client.delete_retained_messages(visit.name()).await?;

    Ok(Done::new(visit.link("/mqtt-retained"), format!("Deleted {}.", messages.counted("retained message"))))
}
