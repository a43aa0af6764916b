//! Pauses, resumes and deletes a queue.

use super::dialog::Dialog;
use super::preview::Preview;
use super::{Done, queue_to_change};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};

fn done(visit: &Visit, text: String) -> Done {
    Done::new(visit.link_to("/queue", visit.name()), text)
}

pub(super) async fn pause_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    queue_to_change(visit).await?;
    Ok(Dialog::of_queue(visit, "Pause")
        .asking(
            format!("Pause {}?", shorten(visit.name())),
            "Its consumers receive no messages until you resume it.",
        )
        .fact(
            "Continues",
            "Consumers stay attached and can settle what they hold. New messages wait, and can still expire.",
        )
        .fact("Undo", "Resume it on its page.")
        .command(visit.command("queue pause", visit.name())))
}

pub(super) async fn pause(visit: &Visit) -> Result<Done, Failure> {
    visit.client.pause_queue(visit.name()).await?;
    Ok(done(visit, format!("{} is paused.", shorten(visit.name()))))
}

pub(super) async fn resume_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    queue_to_change(visit).await?;
    Ok(Dialog::of_queue(visit, "Resume")
        .asking(
            format!("Resume {}?", shorten(visit.name())),
            "Its consumers receive the ready messages immediately.",
        )
        .command(visit.command("queue resume", visit.name())))
}

pub(super) async fn resume(visit: &Visit) -> Result<Done, Failure> {
    visit.client.resume_queue(visit.name()).await?;
    let command = visit.command("queue resume", visit.name());
    Ok(done(visit, format!("{} delivers messages again.", shorten(visit.name()))).with_command(&command))
}

pub(super) async fn delete_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    let counters = queue.counters();
    let unsettled =
        (counters.ready + counters.leased + counters.delayed).counted_exactly("unsettled message");
    let oldest = visit.oldest_from(queue.oldest_stored_ms);
    let dead_letters = counters.dead.counted_exactly("dead letter");
    let also = if counters.dead > 0 { format!(" and {dead_letters}") } else { String::new() };
    let question = format!("Delete {} and its {unsettled}{also}?", shorten(visit.name()));
    Ok(Dialog::of_queue(visit, "Delete")
        .asking(question, "It will never process them, and receives no more. Other queues keep their copies.")
        .fact("Deleted", format!("{unsettled}{}; {dead_letters}; its settings and bindings", oldest))
        .fact("Disconnected", u64::from(queue.stats().consumers).counted_exactly("consumer"))
        .fact("Undo", "This cannot be undone.")
        .confirming(Preview::of_queue(&queue).counting(&[counters.unsettled() + counters.dead]))
        .dangerous(visit, "name of the queue", "Delete the queue")
        .command(
            visit
                .command("queue delete", visit.name())
                .flag("yes", counters.dead + counters.ready + counters.leased + counters.delayed > 0),
        ))
}

pub(super) async fn delete(visit: &Visit) -> Result<Done, Failure> {
    visit.client.delete_queue(visit.name()).await?;
    Ok(Done::new(visit.link("/queues"), format!("The queue {} is deleted.", shorten(visit.name()))))
}
