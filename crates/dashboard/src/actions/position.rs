//! Binds a purge or a move to the messages that its dialog has counted: those before the position at which the queue then ended.

use super::dialog::{Dialog, includes_later};
use super::preview::Preview;
use crate::visit::{Failure, Visit};
use quorate_client::v1;

/// Counts the messages of a queue that an action would take.
pub(super) type Taken = fn(v1::QueueCounters) -> u64;

/// Makes the dialog carry the end of the queue, and the counts that [`confirmed_end`] compares.
pub(super) fn with_end(mut dialog: Dialog, queue: &v1::Queue, taken: Taken) -> Dialog {
    let counters = queue.counters();

    dialog.later_label = "Include the messages that return to the queue until I confirm";
    dialog.carried.push("before", queue.next_position);
    dialog.carried.push("counted", taken(counters));
    dialog.carried.push("held", counters.leased);
    dialog.carried.push("returned", counters.redelivered);
    dialog.confirming(Preview::of_queue(queue))
}

/// The position that the submitted dialog has shown. Fails if a message before it may have returned, unless the viewer accepts that.
pub(super) async fn confirmed_end(visit: &Visit, taken: Taken) -> Result<u64, Failure> {
    let end = visit.params.number("before").ok_or(Failure::Unconfirmed)?;
    let shown = |name| visit.params.number::<u64>(name).unwrap_or_default();

    let queue = visit.client.describe_queue(visit.name()).await?;
    let counters = queue.counters();
    let may_have_returned = shown("held") > 0 && counters.redelivered > shown("returned");

    // This is a lower bound, because it assumes that all later messages are still there.
    let before_end = taken(counters).saturating_sub(queue.next_position.saturating_sub(end));
    if (may_have_returned || before_end > shown("counted")) && !includes_later(visit) {
        return Err(Failure::Returned);
    }
    Ok(end)
}
