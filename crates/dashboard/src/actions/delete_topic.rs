//! Deletes a topic.

use super::Done;
use super::dialog::Dialog;
use super::preview::Preview;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::TopicContents;
use quorate_types::Permission::Configure;

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Configure, visit.name())?;
    visit.require_leader()?;

    let details = visit.client.describe_topic(visit.name()).await?;
    let contents = TopicContents::of(&details);
    let messages = match contents {
        TopicContents { retained, delayed: 0 } => retained.counted_exactly("retained message"),
        // A topic with delays has no retention.
        TopicContents { delayed, .. } => delayed.counted_exactly("delayed message"),
    };

    let topic = details.topic.unwrap_or_default();
    let queues = u64::from(topic.bound_queues).counted_exactly("queue");
    let topics = u64::from(topic.bound_topics).counted_exactly("topic");
    let amounts =
        [contents.retained + contents.delayed, topic.bound_queues.into(), topic.bound_topics.into()];

    Ok(Dialog::of_topic(visit, "Delete")
        .confirming(Preview::of_topic(&topic).counting(&amounts))
        .asking(
            format!("Delete {} and its {messages}?", shorten(visit.name())),
            "Its messages can no longer be read or replayed, and its queues receive no new ones.",
        )
        .fact("Deleted", format!("the topic, its settings, and its bindings to {queues} and {topics}"))
        .fact("Kept", "the queues, with the messages and dead letters that already wait in them")
        .fact("Undo", "This cannot be undone.")
        .dangerous(visit, "name of the topic", "Delete the topic")
        .command(
            visit.command("topic delete", visit.name()).flag("yes", contents.retained + contents.delayed > 0),
        ))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    visit.client.delete_topic(visit.name()).await?;

    Ok(Done::new(visit.link("/topics"), format!("The topic {} is deleted.", shorten(visit.name()))))
}
