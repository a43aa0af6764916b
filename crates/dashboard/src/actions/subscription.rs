//! Pauses, resumes, marks and deletes a subscription.

use super::dialog::{Dialog, Field};
use super::{Done, require_typed_name, subscription_to_change};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};

fn done(visit: &Visit, text: String) -> Done {
    Done::new(visit.link_to("/subscription", visit.name()), text)
}

pub(super) async fn pause_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    subscription_to_change(visit).await?;
    Ok(Dialog::of_subscription(visit, "Pause")
        .asking(
            format!("Pause {}?", shorten(visit.name())),
            "Its consumers receive no messages until you resume it.",
        )
        .fact(
            "Continues",
            "Consumers stay attached and can settle what they hold. New messages wait, and can still expire.",
        )
        .fact("Undo", "Resume it on its page.")
        .command(visit.command("subscription pause", visit.name())))
}

pub(super) async fn pause(visit: &Visit) -> Result<Done, Failure> {
    visit.client.pause_subscription(visit.name()).await?;
    Ok(done(visit, format!("{} is paused.", shorten(visit.name()))))
}

pub(super) async fn resume_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    subscription_to_change(visit).await?;
    Ok(Dialog::of_subscription(visit, "Resume")
        .asking(
            format!("Resume {}?", shorten(visit.name())),
            "Its consumers receive the ready messages immediately.",
        )
        .command(visit.command("subscription resume", visit.name())))
}

pub(super) async fn resume(visit: &Visit) -> Result<Done, Failure> {
    visit.client.resume_subscription(visit.name()).await?;
    let command = visit.command("subscription resume", visit.name());
    Ok(done(visit, format!("{} delivers messages again.", shorten(visit.name()))).with_command(&command))
}

pub(super) async fn mark_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    subscription_to_change(visit).await?;
    let consequence = "You can return to the mark with Seek, while the topics retain the messages. A mark itself retains nothing.";
    let suggestion = format!("mark-{}", visit.now().stamp());
    Ok(Dialog::of_subscription(visit, "Mark")
        .asking(format!("Mark the position of {}?", shorten(visit.name())), consequence)
        .field(
            Field::new(visit, "mark", "Name of the mark", &suggestion)
                .hint("It replaces a mark with the same name."),
        )
        .command(visit.command("subscription mark", visit.name()).argument(suggestion)))
}

pub(super) async fn mark(visit: &Visit) -> Result<Done, Failure> {
    let mark = visit.params.get("mark").trim();
    visit.client.mark_subscription(visit.name(), mark).await?;
    let command = visit.command("subscription mark", visit.name()).argument(mark);
    Ok(done(visit, format!("The mark {} is set.", shorten(mark))).with_command(&command))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (subscription, _) = subscription_to_change(visit).await?;
    let counters = subscription.counters.unwrap_or_default();
    let unsettled =
        (counters.ready + counters.leased + counters.delayed).counted_exactly("unsettled message");
    let oldest = visit.oldest_from(subscription.oldest_stored_ms);
    let dead_letters = counters.dead.counted_exactly("dead letter");
    let question = format!("Delete {} and its {unsettled}?", shorten(visit.name()));
    Ok(Dialog::of_subscription(visit, "Delete")
        .asking(
            question,
            "It will never process them, and receives no more. Other subscriptions keep their copies.",
        )
        .fact("Deleted", format!("{unsettled}{}; {dead_letters}; its settings, bindings and marks", oldest))
        .fact("Disconnected", u64::from(subscription.consumers).counted_exactly("consumer"))
        .fact("Undo", "This cannot be undone.")
        .dangerous(visit, "name of the subscription", "Delete the subscription")
        .command(
            visit
                .command("subscription delete", visit.name())
                .flag("yes", counters.dead + counters.ready + counters.leased + counters.delayed > 0),
        ))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    visit.client.delete_subscription(visit.name()).await?;
    Ok(Done::new(
        visit.link("/subscriptions"),
        format!("The subscription {} is deleted.", shorten(visit.name())),
    ))
}
