//! Purges the ready and delayed messages of a queue. Messages that arrive after the dialog was shown are kept.

use super::dialog::Dialog;
use super::{Done, queue_to_change, require_typed_name};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{PeekOptions, v1};

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    let name = visit.name();
    let counters = queue.counters();
    let count = counters.ready + counters.delayed;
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

    // The purge stops at the current end position, so messages that arrive later are kept.
    let end = queue.next_position;
    dialog.target = visit
        .link_to("/actions/purge", name)
        .with("counted", count)
        .with("held", leased)
        .with("returned", counters.redelivered)
        .with("before", end);
    Ok(dialog.command(visit.command("queue purge", name).option("before-position", end).flag("yes", true)))
}

pub(super) async fn purge(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    let name = visit.name();
    let end = visit.params.number("before").ok_or(Failure::Unconfirmed)?;

    let queue = visit.client.describe_queue(name).await?;
    let counters = queue.counters();
    let shown = |name| visit.params.number::<u64>(name).unwrap_or_default();
    let has_lost_holder = counters.leased < shown("held") && counters.redelivered > shown("returned");
    if has_lost_holder || waiting_before(&queue, end) > shown("counted") {
        return Err(Failure::invalid(
            "nothing was changed: consumers have returned messages that were not counted. Check the new number",
        ));
    }

    let count = visit.client.purge_queue_before(name, end).await?;

    let text = format!(
        "{} {} deleted from {}.",
        count.counted_exactly("message"),
        count.choose("was", "were"),
        shorten(name)
    );
    Ok(Done::new(visit.link_to("/queue", name), text))
}

/// Counts the ready and delayed messages before the position `end`.
///
/// The result is a lower bound, because it assumes that all later messages are still ready or delayed.
fn waiting_before(queue: &v1::Queue, end: u64) -> u64 {
    let counters = queue.counters();
    let later = queue.next_position.saturating_sub(end);

    (counters.ready + counters.delayed).saturating_sub(later)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returned_messages_count_as_waiting_and_new_ones_do_not() {
        let queue = |ready, next_position| {
            let counters = Some(v1::QueueCounters { ready, ..Default::default() });
            let stats = Some(v1::QueueStats { counters, ..Default::default() });
            v1::Queue { stats, next_position, ..Default::default() }
        };
        // The dialog has shown no ready and 57 leased messages.
        assert_eq!(waiting_before(&queue(10, 67), 57), 0);
        assert_eq!(waiting_before(&queue(67, 67), 57), 57);
    }
}
