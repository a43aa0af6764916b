//! Retries and discards dead letters.

use super::dialog::Dialog;
use super::{Done, require_typed_name, subscription_to_change};
use crate::pages::Tab;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Selection, Visit};
use quorate_client::PeekOptions;

/// Returns the number of selected dead letters as text, such as "up to 3 dead letters", and when the oldest was stored.
/// The number is an upper bound: it can include dead letters that were already retried or discarded.
async fn describe_selection(visit: &Visit, selection: &Selection) -> Result<(String, Option<u64>), Failure> {
    let (subscription, _) = subscription_to_change(visit).await?;
    let (mut count, mut is_exact, mut oldest_ms) = (0, true, None);
    for (shard, part) in visit.parts_of(&subscription).await? {
        let Some(ranges) = selection.shards.get(&shard) else { continue };
        let counters = part.counters.unwrap_or_default();
        let available = if selection.is_queued { counters.ready + counters.delayed } else { counters.dead };
        let numbers = ranges
            .iter()
            .map(|range| (range.last - range.first).saturating_add(1))
            .fold(0, u64::saturating_add);
        let end = if selection.is_queued { part.next_position() } else { part.next_dead_letter() };
        if ranges.last().is_some_and(|range| range.last >= end) {
            return Err(Failure::invalid("the selection includes messages that do not exist yet"));
        }
        count += numbers.min(available);
        // If the count was capped at `available`, it includes the dead letters that have arrived after the selection.
        is_exact &= numbers <= available || ranges.last().is_some_and(|range| range.last + 1 == end);
        let options = PeekOptions {
            position: ranges[0].first,
            limit: 1,
            states: selection.states(),
            linearizable: false,
        };
        // The viewer may lack the permission to look at the messages.
        let page = visit.client.on_shard(shard).peek(visit.name(), options).await.ok();
        let first = page.as_ref().and_then(|page| page.messages.first());
        oldest_ms = first.map(|first| first.stored.timestamp.get()).into_iter().chain(oldest_ms).min();
    }
    Ok((
        format!("{}{}", if is_exact { "" } else { "up to " }, count.counted_exactly("dead letter")),
        oldest_ms,
    ))
}

pub(super) async fn retry_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let selection = Selection::of(visit)?;
    visit.require_that(
        selection.may_retry(visit),
        "configure for the subscriptions in which the messages failed",
    )?;
    let question =
        format!("Retry {} of {}?", describe_selection(visit, &selection).await?.0, shorten(visit.name()));
    let mut dialog = Dialog::new(visit, Tab::DeadLetters, "Retry")
        .asking(question, "Each goes only to the subscription where it failed.");
    (dialog.target, dialog.commands) =
        (selection.url(visit, "/actions/retry"), selection.retry_commands(visit));
    Ok(dialog)
}

pub(super) async fn retry(visit: &Visit) -> Result<Done, Failure> {
    let (selection, name) = (Selection::of(visit)?, visit.name());
    let (mut count, mut is_full) = (0, false);
    for (shard, ranges) in &selection.shards {
        let client = visit.client.on_shard(*shard);
        let result = if selection.is_queued {
            client.redrive_to_origin(name, ranges).await
        } else {
            client.redrive(name, ranges).await
        };
        let result = result.map_err(|error| Failure::after_progress(error, count))?;
        (count, is_full) = (count + result.messages, is_full || result.is_full);
    }
    let place = if selection.is_queued {
        count.choose("where it failed", "where they failed").to_owned()
    } else {
        format!("in {}", shorten(name))
    };
    let back = format!("{} {} back {place}.", count.counted_exactly("message"), count.choose("is", "are"));
    let text = match (count, is_full) {
        (_, true) => back + " The others did not fit, because the backlog is at its limit. Retry them later.",
        (0, false) if selection.is_queued => {
            "No message was retried. They are gone, or their subscription no longer exists.".to_owned()
        }
        (0, false) => "No message was retried. They have already been retried or discarded.".to_owned(),
        (_, false) => back,
    };
    let mut done = Done::new(visit.link("/dead-letters"), text);
    done.notice.command =
        selection.retry_commands(visit).iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    Ok(done)
}

pub(super) async fn discard_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let selection = Selection::of(visit)?;
    let (counted, oldest_ms) = describe_selection(visit, &selection).await?;
    let mut dialog = Dialog::new(visit, Tab::DeadLetters, "Discard")
        .asking(
            format!("Delete {counted} from {}?", shorten(visit.name())),
            "A discarded message can no longer be retried.",
        )
        .fact("Deleted", format!("{counted}{}", visit.oldest_from(oldest_ms)))
        .fact("Kept", "all other dead letters, including new ones")
        .fact("Undo", "This cannot be undone.")
        .dangerous(visit, "name of the subscription", format!("Delete {counted}"));
    (dialog.target, dialog.commands) =
        (selection.url(visit, "/actions/discard"), selection.discard_commands(visit));
    Ok(dialog)
}

pub(super) async fn discard(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    let (selection, name) = (Selection::of(visit)?, visit.name());
    let mut count = 0;
    for (shard, ranges) in &selection.shards {
        let client = visit.client.on_shard(*shard);
        let result = if selection.is_queued {
            client.discard_queued(name, ranges).await
        } else {
            client.discard(name, ranges).await
        };
        count += result.map_err(|error| Failure::after_progress(error, count))?;
    }
    let text = format!(
        "{} {} deleted from {}.",
        count.counted_exactly("dead letter"),
        count.choose("was", "were"),
        shorten(name)
    );
    Ok(Done::new(visit.link("/dead-letters"), text))
}
