//! Moves the ready messages of a queue to another queue, as `quorate move` does.

use super::Done;
use super::dialog::{Dialog, Field};
use super::publish::PUBLISH_TIMEOUT;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{ConsumerOptions, Destination, Millis, MoveOptions};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::{Consume, Publish};
use std::time::Duration;
use tokio::time::timeout;

/// A browser waits this long for a move. The messages that remain can be moved by another one.
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The node would refuse only the first commit, after it has leased messages to the move.
fn require_permissions(visit: &Visit) -> Result<(), Failure> {
    visit.require(Consume, visit.name())?;
    visit.require(Publish, DEFAULT_EXCHANGE)
}

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_permissions(visit)?;
    visit.require_shard_leaders()?;

    let counters = visit.client.preview_move(visit.name()).await?;
    let staying = format!(
        "{}, {} and {}",
        counters.leased.counted_exactly("unacked message"),
        counters.delayed.counted_exactly("delayed message"),
        counters.dead.counted_exactly("dead letter")
    );

    Ok(Dialog::of_queue(visit, "Move")
        .asking(
            format!("Move {} from {}?", counters.ready.counted_exactly("message"), shorten(visit.name())),
            "Each is moved exactly once and in order, with its headers and properties.",
        )
        .fact("Not moved", staying)
        .fact(
            "Routing key",
            "The messages arrive through the default exchange, with the name of their new queue.",
        )
        .field(Field::new(visit, "to", "To queue", ""))
        .field(
            Field::new(visit, "count", "Messages", &counters.ready.to_string())
                .hint("A lower number moves only the first messages."),
        )
        .command(visit.command("move", visit.name()).argument("QUEUE").option("count", counters.ready)))
}

pub(super) async fn move_messages(visit: &Visit) -> Result<Done, Failure> {
    require_permissions(visit)?;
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
    visit.client.preview_move(source).await?;

    let options = MoveOptions {
        count: Some(count),
        idle: Some(MOVE_TIMEOUT),
        credit: ConsumerOptions::default().credit,
        timeout: PUBLISH_TIMEOUT,
        now: Millis::new(visit.now().0),
    };
    let mut mover = visit.client.start_move(source, Destination::Queue(to.to_owned()), options).await?;
    let result = timeout(MOVE_TIMEOUT, mover.run()).await;
    let outcome = mover.finish().await;

    let mut text = format!(
        "{} {} moved from {} to {}.",
        outcome.moved.counted_exactly("message"),
        outcome.moved.choose("was", "were"),
        shorten(source),
        shorten(to)
    );
    if outcome.unknown > 0 {
        text += &format!(
            " {} more got no answer, and each of them is in exactly one of the two.",
            outcome.unknown.grouped()
        );
    }
    match result {
        Ok(Ok(())) => {}
        Ok(Err(error)) if outcome.moved + outcome.unknown == 0 => return Err(error.into()),
        Ok(Err(error)) => {
            text += &format!(" The others stay, because the move failed: {}.", Failure::from(error))
        }
        Err(_) => {
            text +=
                " The time for one request has ended. Move the others with another one, or with the command."
        }
    }

    let command = visit.command("move", source).argument(to).option("count", count);
    Ok(Done::new(visit.link_to("/queue", source), text).with_command(&command))
}
