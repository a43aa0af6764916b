//! Retries and discards dead letters.

use super::dialog::Dialog;
use super::preview::Preview;
use super::{Done, queue_to_change};
use crate::pages::{Tab, added_header};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Selection, Visit, scan};
use quorate_client::v1::DeadLetterRange;
use quorate_client::{PeekOptions, PeekedMessage, PeekedState};
use std::ops::ControlFlow;

/// The selected dead letters that still exist.
struct Tally {
    count: u64,
    /// Not all of them could be read, so `count` may be too high.
    is_upper_bound: bool,
    /// When the oldest was stored.
    oldest_ms: Option<u64>,
    preview: Preview,
}

impl Tally {
    /// Reads the messages, because the ranges of a selection can have gaps where messages were retried or discarded.
    async fn of(visit: &Visit, selection: &Selection) -> Result<Self, Failure> {
        let queue = queue_to_change(visit).await?;

        let ranges = &selection.ranges;
        let last = ranges.last().map_or(0, |range| range.last);
        let end = if selection.is_queued { queue.next_position } else { queue.next_dead_letter };
        if last >= end {
            return Err(Failure::invalid("the selection includes messages that do not exist yet"));
        }

        let options =
            PeekOptions { position: ranges[0].first, states: selection.states(), ..Default::default() };
        let mut count = 0;
        let mut oldest_ms = None;
        let next_position = scan(&visit.client, visit.name(), options, |peeked| {
            if contains(ranges, peeked.position) && is_dead_letter(&peeked, visit.name()) {
                count += 1;
                oldest_ms = oldest_ms.into_iter().chain([peeked.stored.timestamp.get()]).min();
            }
            if peeked.position < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .await;

        // The scan fails if the viewer lacks the permission to look at the messages.
        let is_upper_bound = !next_position.is_ok_and(|next| next.is_none_or(|next| next > last));
        if is_upper_bound {
            let counters = queue.counters();
            let available =
                if selection.is_queued { counters.ready + counters.delayed } else { counters.dead };
            count = available.min(ranges.iter().map(|range| range.last - range.first + 1).sum());
        }

        Ok(Self { count, is_upper_bound, oldest_ms, preview: Preview::of_queue(&queue).counting(&[count]) })
    }

    /// Such as "up to 3 dead letters".
    fn describe(&self) -> String {
        format!(
            "{}{}",
            if self.is_upper_bound { "up to " } else { "" },
            self.count.counted_exactly("dead letter")
        )
    }
}

/// `ranges` must be in ascending order.
fn contains(ranges: &[DeadLetterRange], number: u64) -> bool {
    ranges.get(ranges.partition_point(|range| range.last < number)).is_some_and(|range| range.first <= number)
}

/// A queued message is no dead letter if it was published directly, or has returned to the queue where it failed.
fn is_dead_letter(peeked: &PeekedMessage, queue: &str) -> bool {
    matches!(peeked.state, PeekedState::Dead { .. })
        || added_header(&peeked.stored.message, "dead-letter-queue").is_some_and(|origin| origin != queue)
}

pub(super) async fn retry_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let selection = Selection::of(visit)?;
    visit
        .require_that(selection.may_retry(visit), "configure for the queues in which the messages failed")?;
    let question =
        format!("Retry {} of {}?", Tally::of(visit, &selection).await?.describe(), shorten(visit.name()));
    let mut dialog = Dialog::new(visit, Tab::DeadLetters, "Retry")
        .asking(question, "Each goes only to the queue where it failed.")
        .command(selection.retry_command(visit));
    dialog.target = selection.url(visit, "/actions/retry");
    Ok(dialog)
}

pub(super) async fn retry(visit: &Visit) -> Result<Done, Failure> {
    let (selection, name) = (Selection::of(visit)?, visit.name());
    let result = if selection.is_queued {
        visit.client.redrive_to_origin(name, &selection.ranges).await?
    } else {
        visit.client.redrive(name, &selection.ranges).await?
    };

    let count = result.messages;
    let place = if selection.is_queued {
        count.choose("where it failed", "where they failed").to_owned()
    } else {
        format!("in {}", shorten(name))
    };
    let back = format!("{} {} back {place}.", count.counted_exactly("message"), count.choose("is", "are"));
    let text = match (count, result.is_full) {
        (_, true) => back + " The others did not fit, because the backlog is at its limit. Retry them later.",
        (0, false) if selection.is_queued => {
            "No message was retried. They are gone, their queue no longer exists, or they expired in a queue that has no consumer.".to_owned()
        }
        (0, false) => "No message was retried. They have already been retried or discarded.".to_owned(),
        (_, false) => back,
    };
    let mut done = Done::new(visit.link("/dead-letters"), text);
    done.notice.command = selection.retry_command(visit).to_string();
    Ok(done)
}

pub(super) async fn discard_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let selection = Selection::of(visit)?;
    let tally = Tally::of(visit, &selection).await?;
    let counted = tally.describe();

    let mut dialog = Dialog::new(visit, Tab::DeadLetters, "Discard")
        .asking(
            format!("Delete {counted} from {}?", shorten(visit.name())),
            "A discarded message can no longer be retried.",
        )
        .fact("Deleted", format!("{counted}{}", visit.oldest_from(tally.oldest_ms)))
        .fact("Kept", "all other dead letters, including new ones")
        .fact("Undo", "This cannot be undone.")
        .confirming(tally.preview)
        .dangerous(visit, "name of the queue", format!("Delete {counted}"))
        .command(selection.discard_command(visit));
    dialog.target = selection.url(visit, "/actions/discard");
    Ok(dialog)
}

pub(super) async fn discard(visit: &Visit) -> Result<Done, Failure> {
    let (selection, name) = (Selection::of(visit)?, visit.name());
    let count = if selection.is_queued {
        visit.client.discard_queued(name, &selection.ranges).await?
    } else {
        visit.client.discard(name, &selection.ranges).await?
    };

    let text = format!(
        "{} {} deleted from {}.",
        count.counted_exactly("dead letter"),
        count.choose("was", "were"),
        shorten(name)
    );
    Ok(Done::new(visit.link("/dead-letters"), text))
}
