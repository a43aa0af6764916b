//! Moves the ready messages of a queue to another queue, as `quorate move` does.

use super::Done;
use super::dialog::Dialog;
use super::field::Field;
use super::links::page_of;
use super::position::{Taken, confirmed_end, with_end};
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{CallError, Destination, Move, MoveOptions};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::Publish;
use std::time::Duration;
use tokio::time::timeout;

/// A browser waits this long for the result of a move. After that, the page of its link shows the progress.
const WAIT_MAX: Duration = Duration::from_secs(5);

const READY: Taken = |counters| counters.ready;

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require(Publish, DEFAULT_EXCHANGE)?;
    visit.require_leader()?;

    visit.client.preview_move(visit.name(), None).await?;
    let queue = visit.client.describe_queue(visit.name()).await?;
    let counters = queue.counters();
    let staying = format!(
        "every message that arrives from now on, {}, {} and {}",
        counters.leased.counted_exactly("unacked message"),
        counters.delayed.counted_exactly("delayed message"),
        counters.dead.counted_exactly("dead letter")
    );

    let count = Field::editing(visit, "count", "Messages", Some(&counters.ready.to_string()), "")
        .hint("A lower number moves only the oldest messages.");

    Ok(with_end(Dialog::of_queue(visit, "Move"), &queue, READY)
        .asking(
            format!("Move {} from {}?", counters.ready.counted_exactly("message"), shorten(visit.name())),
            "Each is moved exactly once and oldest first, with its headers and properties.",
        )
        .fact("Not moved", staying)
        .fact(
            "Routing key",
            "The messages arrive through the default exchange, with the name of their new queue.",
        )
        .field(Field::new(visit, "to", "To queue", ""))
        .field(count)
        .command(visit.command("move", visit.name()).argument("QUEUE").option("count", counters.ready)))
}

pub(super) async fn move_messages(visit: &Visit) -> Result<Done, Failure> {
    let source = visit.name();
    let to = visit
        .params
        .given("to")
        .ok_or_else(|| Failure::invalid("name the queue to move the messages to"))?
        .trim();
    let count = visit
        .params
        .number("count")
        .ok_or_else(|| Failure::invalid("the number of messages is not a number"))?;

    let options = MoveOptions { count: Some(count), ..MoveOptions::default() };
    let destination = Destination::Queue(to.to_owned());
    let mut moving = visit
        .client
        .start_move_before(source, confirmed_end(visit, READY).await?, &destination, options)
        .await?;
    let route = format!("from {} to {}", shorten(source), shorten(to));
    let command = visit.command("move", source).argument(to).option("count", count);

    if !matches!(timeout(WAIT_MAX, wait_for_end(&mut moving)).await, Ok(Ok(()))) {
        let messages = moving.count().counted_exactly("message");
        let text = format!("The move of {messages} {route} continues, also if you close this page.");
        return Ok(Done::new(page_of(visit, moving.key()), text).with_command(&command));
    }

    let outcome = moving.finish().await?;
    let moved = outcome.moved;
    let mut text =
        format!("{} {} moved {route}.", moved.counted_exactly("message"), moved.choose("was", "were"));
    if outcome.unknown > 0 {
        let unknown = outcome.unknown.grouped();
        text += &format!(" {unknown} more may be moved, and each of them is in exactly one of the two.");
    }
    match outcome.refusal {
        Some(refusal) if moved + outcome.unknown == 0 => return Err(Failure::Refused(refusal)),
        Some(refusal) => {
            text += &format!(" The others stay in {}, because {}.", shorten(source), refusal.message)
        }
        None => {}
    }

    Ok(Done::new(visit.link_to("/queue", source), text).with_command(&command))
}

async fn wait_for_end(moving: &mut Move) -> Result<(), CallError> {
    while moving.progress().await?.is_some() {}
    Ok(())
}
