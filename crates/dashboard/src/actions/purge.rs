//! Purges the ready and delayed messages of a queue. Messages that arrive after the dialog was shown are kept.

use super::dialog::Dialog;
use super::position::{Taken, confirmed_end, with_end};
use super::{Done, queue_to_change};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{PeekOptions, v1};

const WAITING: Taken = |counters| counters.ready + counters.delayed;

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    let name = visit.name();
    let counters = queue.counters();
    let count = WAITING(counters);
    let leased = counters.leased;

    let oldest_ms = oldest_waiting_ms(visit).await.or(queue.oldest_stored_ms).filter(|_| count > 0);
    let oldest = visit.oldest_from(oldest_ms);
    let held = if leased == 0 {
        String::new()
    } else {
        format!("the {} that consumers hold, and ", leased.counted_exactly("message"))
    };
    let dead = match counters.dead {
        0 => String::new(),
        // The messages of a delayed exchange count as dead letters from when they are due until they are routed.
        dead if queue.settings().queue_type().is_internal() => {
            format!("the {} that {} due, and ", dead.counted_exactly("message"), dead.choose("is", "are"))
        }
        dead => format!("its {}, and ", dead.counted_exactly("dead letter")),
    };
    let consequence = format!("{} will never process them. Other queues keep their copies.", shorten(name));
    let mut dialog = Dialog::of_queue(visit, "Purge")
        .asking(format!("Delete {} from {}?", count.counted_exactly("message"), shorten(name)), consequence)
        .fact("Deleted", format!("all ready and delayed messages: {} now{oldest}", count.grouped()))
        .fact("Kept", format!("{held}{dead}every message that arrives from now on"))
        .dangerous(visit, "name of the queue", format!("Delete {}", count.counted_exactly("message")));

    if !queue.backfills.is_empty() {
        dialog = dialog
            .fact("Still to come", "It is still catching up with a topic, so more old messages will arrive.");
    }
    let undo = if queue.can_replay {
        "A seek brings back only the messages that a topic still retains."
    } else {
        "This cannot be undone."
    };
    dialog = dialog.fact("Undo", undo);

    let command = visit.command("queue purge", name).option("before-position", queue.next_position);
    Ok(with_end(dialog, &queue, WAITING).command(command.flag("yes", true)))
}

pub(super) async fn purge(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name();
    let count = visit.client.purge_queue_before(name, confirmed_end(visit, WAITING).await?).await?;

    let text = format!(
        "{} {} deleted from {}.",
        count.counted_exactly("message"),
        count.choose("was", "were"),
        shorten(name)
    );
    Ok(Done::new(visit.link_to("/queue", name), text))
}

/// When the first ready or delayed message was stored. `None` without such a message, or if the messages cannot be peeked,
/// for example for lack of permission.
async fn oldest_waiting_ms(visit: &Visit) -> Option<u64> {
    let options = PeekOptions {
        limit: 1,
        states: vec![v1::PeekState::Ready, v1::PeekState::Delayed],
        ..Default::default()
    };
    let page = visit.client.peek(visit.name(), options).await.ok()?;

    page.messages.first().map(|first| first.stored.timestamp.get())
}
