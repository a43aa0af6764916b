//! Deletes MQTT sessions and retained messages. The request parameter `name` is a client ID, or a topic name or filter.

use super::dialog::Dialog;
use super::{Done, require_typed_name};
use crate::pages::Tab;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_types::Permission::Configure;
use quorate_types::mqtt::TOPIC;

pub(super) async fn delete_session_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let session = visit.client.describe_mqtt_session(visit.name()).await?.session.unwrap_or_default();
    visit.require(Configure, &session.queue)?;

    let messages = (session.waiting + session.unacked).counted("message");
    Ok(Dialog::of_object(visit, (Tab::Connections, "/mqtt-session"), "Delete")
        .asking(
            format!("Delete the session of {}?", shorten(visit.name())),
            "A connected client is disconnected, and its will is published. When the client returns, it must subscribe again.",
        )
        .fact("Deleted", format!("{messages} and {}", session.subscriptions.counted("subscription")))
        .dangerous(visit, "client ID", "Delete the session")
        .command(visit.command("mqtt delete-session", visit.name())))
}

pub(super) async fn delete_session(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    visit.client.delete_mqtt_session(visit.name()).await?;

    Ok(Done::new(
        visit.link("/mqtt-sessions"),
        format!("The session of {} is deleted.", shorten(visit.name())),
    ))
}

pub(super) async fn delete_retained_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Configure, TOPIC)?;

    Ok(Dialog::new(visit, Tab::Connections, "Delete")
        .asking(
            format!("Delete what is retained for {}?", shorten(visit.name())),
            "New subscribers no longer receive it. Current subscribers are not informed.",
        )
        .dangerous(visit, "topic name", "Delete the message")
        .command(visit.command("mqtt delete-retained", visit.name())))
}

pub(super) async fn delete_retained(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    let messages = visit.client.delete_retained_messages(visit.name()).await?;

    Ok(Done::new(visit.link("/mqtt-retained"), format!("Deleted {}.", messages.counted("retained message"))))
}
