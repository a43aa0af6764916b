//! Deletes a topic.

use super::dialog::Dialog;
use super::{Done, require_typed_name};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_types::Permission::Configure;

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Configure, visit.name())?;
    visit.require_shard_leaders()?;

    let topic = visit.client.describe_topic(visit.name()).await?.topic.unwrap_or_default();
    let retained = topic.messages.counted_exactly("retained message");
    let subscriptions = u64::from(topic.bound_subscriptions).counted_exactly("subscription");
    let topics = u64::from(topic.bound_topics).counted_exactly("topic");

    Ok(Dialog::of_topic(visit, "Delete")
        .asking(
            format!("Delete {} and its {retained}?", shorten(visit.name())),
            "Its messages can no longer be read or replayed, and its subscriptions receive no new ones.",
        )
        .fact("Deleted", format!("the topic, its settings, and its bindings to {subscriptions} and {topics}"))
        .fact("Kept", "the subscriptions, with the messages and dead letters that already wait in them")
        .fact("Undo", "This cannot be undone.")
        .dangerous(visit, "name of the topic", "Delete the topic")
        .command(visit.command("topic delete", visit.name())))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    visit.client.delete_topic(visit.name()).await?;

    Ok(Done::new(visit.link("/topics"), format!("The topic {} is deleted.", shorten(visit.name()))))
}
