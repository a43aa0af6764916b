//! `quorate move`

use crate::args::ClientArgs;
use crate::clients::connect;
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::Signals;
use bytes::Bytes;
use clap::Args;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{
    Commit, Consumer, ConsumerOptions, Delivery, Message, PublishError, Publisher, PublisherOptions, Reason,
    Refusal,
};
use quorate_types::Limits;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Without `--idle`: looked at so often, in vain.
const FAR: Duration = Duration::from_secs(3_600);

const EXAMPLES: &str = "\
Each message is published to the topic and acked in one step, so it is moved exactly once, even if this command or a node
dies. A message that the topic would not store stays in the subscription: no binding selects it there and the topic retains
nothing, or the topic knows its message id. The message keeps its subject, key, headers, id and payload. The command runs
until Ctrl-C, until --count or --idle ends it, or until 10,000 messages of one shard were refused. Several commands can share
the work.

To deliver messages again that failed, use `quorate redrive`: it returns them only to the subscription that gave them up.

Examples:
  quorate move packing archive                       move messages on, without an end
  quorate move failed orders --idle 2s               publish dead letters of a dead-letter topic again, to all subscriptions";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MoveArgs {
    /// Subscription to take messages from.
    subscription: String,
    /// Topic to publish the messages to.
    topic: String,
    /// Stop after this many messages.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no message arrives for this long.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    idle: Option<Duration>,
    /// Maximum number of messages in progress.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    credit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

impl MoveArgs {
    /// How many messages the command works on at a time at most.
    fn in_flight_max(&self) -> u32 {
        let wanted = self.count.and_then(|n| u32::try_from(n).ok()).unwrap_or(u32::MAX).max(1);
        self.credit.min(wanted)
    }
}

/// What became of the messages that were taken.
#[derive(Debug, Default, Serialize)]
struct Moved {
    /// Published and acked.
    moved: u64,
    /// Leased to another consumer before the commit, or to this one again.
    stale: u64,
    /// Possibly moved: the outcome is not known. They were returned to the queue, which has no effect on those that were moved.
    unknown: u64,
    /// Refused, and still in the subscription.
    refused: u64,
    /// Deliveries of the refused messages by shard and position. They are held until the end, so that they are not delivered again.
    #[serde(skip)]
    held: BTreeMap<u32, BTreeMap<u64, Delivery>>,
    /// Why the last one was refused.
    #[serde(skip)]
    refusal: Option<Refusal>,
}

impl Moved {
    /// Holds a refused message. It may be held already, because a lost connection delivers all held messages again.
    fn hold(&mut self, mut delivery: Delivery, refusal: Refusal) {
        let held = self.held.entry(delivery.shard()).or_default();
        // The payload is not needed to release the message.
        delivery.message = Message::new(Bytes::new());
        self.refused += u64::from(held.insert(delivery.position, delivery).is_none());
        self.refusal = Some(refusal);
    }

    /// The number of refused messages that are held on a shard.
    fn held_on(&self, shard: u32) -> u32 {
        self.held.get(&shard).map_or(0, |held| u32::try_from(held.len()).unwrap_or(u32::MAX))
    }
}

pub(crate) async fn run(args: MoveArgs, output: Output) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = connect(&args.client).await?;
    let options = ConsumerOptions { credit: args.in_flight_max(), ..ConsumerOptions::default() };
    let mut consumer = client.consume(&args.subscription, options).await?;
    let publisher = client.publisher(PublisherOptions::default());
    let mut moved = Moved::default();
    let ended = tokio::select! {
        biased;
        _ = signals.next() => Ok(()),
        ended = take(&args, &mut consumer, &publisher, &mut moved) => ended,
    };
    signals.exit_on_next();
    // Messages in flight are committed; the rest return to the queue.
    publisher.flush().await;
    // The target refused these messages. That is no failed attempt to process them.
    moved.held.values().flat_map(BTreeMap::values).for_each(|delivery| drop(delivery.release()));
    consumer.close().await;
    ended?;
    let Moved { moved: count, stale, unknown, refused, refusal, .. } = &moved;
    output.result(
        format!(
            "moved {count} messages; {refused} were refused, {stale} were delivered again first, {unknown} unknown"
        ),
        &moved,
    )?;
    let Some(refusal) = refusal else { return Ok(()) };
    let held_max = Limits::default().credit_max;
    let stopped_early = match moved.held.keys().any(|shard| moved.held_on(*shard) >= held_max) {
        true => format!(", and the command stopped because it can skip at most {held_max} per shard"),
        false => String::new(),
    };
    let text = format!(
        "{refused} messages stay in subscription {}{stopped_early}; the last one because: {}",
        args.subscription, refusal.message
    );
    Err(Failure::Refused(Refusal::new(refusal.reason, text)))
}

async fn take(
    args: &MoveArgs,
    consumer: &mut Consumer,
    publisher: &Publisher,
    moved: &mut Moved,
) -> Result<(), Failure> {
    let mut committing = FuturesUnordered::new();
    let mut taken = 0;
    let mut idle_since = Instant::now();
    let credits: BTreeMap<u32, u32> =
        consumer.attachments().map(|a| a.borrow().clone()).map(|a| (a.shard, a.credit)).collect();
    while args.count.is_none_or(|count| moved.moved < count) {
        let may_take = args.count.is_none_or(|count| taken < count);
        tokio::select! {
            biased;
            Some((delivery, outcome)) = committing.next(), if !committing.is_empty() => {
                idle_since = Instant::now();
                let shard = Delivery::shard(&delivery);
                if !note(delivery, outcome, moved)? {
                    taken -= 1;
                    // Each held message uses up credit, so the credit grows with them as far as it can.
                    let held = moved.held_on(shard);
                    if held >= Limits::default().credit_max {
                        return Ok(());
                    }
                    consumer.set_credit(shard, credits.get(&shard).map_or(1, |credit| credit + held));
                }
            }
            next = consumer.next(), if may_take => {
                let Some(delivery) = next else { return Ok(()) };
                let delivery = delivery?;
                taken += 1;
                idle_since = Instant::now();
                let message = without_death(&delivery.message, &args.topic);
                let commit = Commit::new().ack(&delivery).publish(&args.topic, message).must_store();
                let sent = publisher.send_commit(commit).await;
                committing.push(async move {
                    let outcome = match sent {
                        Ok(confirmation) => confirmation.await,
                        Err(error) => Err(error),
                    };
                    (delivery, outcome)
                });
            }
            () = sleep_until(idle_since + args.idle.unwrap_or(FAR)), if committing.is_empty() => {
                if args.idle.is_some() {
                    return Ok(());
                }
                idle_since = Instant::now();
            }
        }
    }
    Ok(())
}

/// The message as it was published first, if it is a dead letter that returns to its topic. Elsewhere it keeps the headers that say
/// why it failed.
fn without_death(message: &Message, to: &str) -> Message {
    let mut message = message.clone();
    let is_home = |(name, value): &(String, Bytes)| {
        name == "quorate-dead-letter-topic" && value.as_ref() == to.as_bytes()
    };
    if message.headers.iter().any(is_home) {
        message.headers.retain(|(name, _)| !name.starts_with("quorate-dead-letter-"));
    }
    message
}

/// Says whether the message was moved.
fn note<T>(delivery: Delivery, outcome: Result<T, PublishError>, moved: &mut Moved) -> Result<bool, Failure> {
    match outcome {
        Ok(_) => {
            moved.moved += 1;
            return Ok(true);
        }
        Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => moved.stale += 1,
        Err(PublishError::Refused(refusal)) if is_about_the_message(refusal.reason) => {
            moved.hold(delivery, refusal)
        }
        Err(error @ (PublishError::Refused(_) | PublishError::Closed)) => return Err(error.into()),
        Err(
            PublishError::NotSent { .. }
            | PublishError::TimedOut { .. }
            | PublishError::Unknown
            | PublishError::Duplicate,
        ) => {
            // If it was moved after all, this finds nothing to give back.
            drop(delivery.nack());
            moved.unknown += 1;
        }
    }
    Ok(false)
}

/// Whether other messages can still be moved although one was refused for this reason.
fn is_about_the_message(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Unroutable
            | Reason::AlreadyPublished
            | Reason::MessageTooLarge
            | Reason::InvalidArgument
            | Reason::CrossShard
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_letter_loses_its_headers_only_where_it_came_from() {
        let message = Message::new("x")
            .header("own", "1")
            .header("quorate-dead-letter-topic", "orders")
            .header("quorate-dead-letter-reason", "rejected");
        let names = |to| without_death(&message, to).headers.into_iter().map(|(n, _)| n).collect::<Vec<_>>();
        assert_eq!(names("orders"), ["own"]);
        assert_eq!(names("archive").len(), 3);
    }
}
