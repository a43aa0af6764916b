//! `quorate move`: moves messages from a subscription to a topic, exactly once.
//!
//! Each message is published and acked in one commit. A message that the topic refuses is *held*: the command leaves it
//! unsettled until it exits, so that the command does not receive it repeatedly.

use super::consume::credit_for;
use super::copies::{TopicTtls, without_ended_ttl};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use bytes::Bytes;
use clap::Args;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::syntax::Command;
use quorate_client::{
    Client, Commit, Consumer, ConsumerOptions, Delivery, Message, PublishError, Publisher, PublisherOptions,
    Reason, Refusal,
};
use quorate_node::SystemClock;
use quorate_types::{Clock, Limits, Millis};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const EXAMPLES: &str = "\
Each message is published to the topic and acked in one step, so it is moved exactly once, even if this command or
a node crashes. The message keeps its subject, key, headers, id, payload and AMQP properties.
Several commands can share the work.

A message stays in the subscription if the topic would not store it. This happens if it matches no binding and the
topic has no retention, or if the topic has already seen its message id.

The command runs until you press Ctrl-C, until the limit of --count or --idle is reached, or until 65,535 messages
of one shard were refused.

To retry failed messages, use `quorate redrive`, which delivers them only to their original subscription.

Examples:
  quorate move packing archive                       move messages until Ctrl-C
  quorate move failed orders --idle 2s               republish dead letters to all subscriptions of orders";

/// The arguments of `quorate move`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct MoveArgs {
    /// Subscription to take messages from.
    subscription: String,
    /// Topic to publish the messages to.
    topic: String,
    /// Stop after this many messages.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no message arrives for this long.
    #[arg(long, value_name = "DURATION", value_parser = quorate_client::syntax::parse_duration)]
    idle: Option<Duration>,
    /// Maximum number of messages in progress.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    credit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// The commits that were sent. Each yields its delivery and its outcome.
type Commits = FuturesUnordered<BoxFuture<'static, (Delivery, Result<(), PublishError>)>>;

/// The outcomes of the messages that were received.
#[derive(Debug, Default, Serialize)]
struct MoveStats {
    /// Number of messages that were published and acked.
    moved: u64,
    /// Number of commits that were refused because the lease had ended. Their messages stay in the subscription.
    stale: u64,
    /// Number of messages with an unknown outcome. They were nacked; a nack has no effect on a moved message.
    unknown: u64,
    /// Number of messages that the topic refused. They stay in the subscription.
    refused: u64,
    /// The held deliveries, by shard and position. They are released when the command ends.
    #[serde(skip)]
    held: BTreeMap<u32, BTreeMap<u64, Delivery>>,
    /// The most recent refusal.
    #[serde(skip)]
    refusal: Option<Refusal>,
}

impl MoveStats {
    /// Holds a refused message. It may be held already, because a lost connection delivers all held messages again.
    fn hold(&mut self, mut delivery: Delivery, refusal: Refusal) {
        let held = self.held.entry(delivery.shard()).or_default();
        // The payload is not needed to release the message.
        delivery.message = Message::new(Bytes::new());
        self.refused += u64::from(held.insert(delivery.position, delivery).is_none());
        self.refusal = Some(refusal);
    }

    /// Returns the number of refused messages that are held on a shard.
    fn held_count(&self, shard: u32) -> u32 {
        self.held.get(&shard).map_or(0, |held| u32::try_from(held.len()).unwrap_or(u32::MAX))
    }
}

/// Runs the command.
pub fn run(args: MoveArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: MoveArgs, output: Output) -> Result<(), Failure> {
    let signals = Signals::catch()?;
    let attach = async {
        let client = args.client.connect().await?;
        let options =
            ConsumerOptions { credit: credit_for(args.credit, args.count), ..ConsumerOptions::default() };
        let consumer = client.consume(&args.subscription, options).await?;
        note_if_paused(&client, &args.subscription, output).await;
        Ok::<_, Failure>((consumer, client))
    };
    let Some((mut consumer, client)) = signals.cancel_on_signal(attach).await.transpose()? else {
        return Ok(());
    };
    let publisher = client.publisher(PublisherOptions::default());
    let mut stats = MoveStats::default();
    let mut committing = Commits::new();

    let ttls = TopicTtls::new(&client);
    let moving = move_messages(&args, &mut consumer, &publisher, ttls, &mut committing, &mut stats);
    let mut result = signals.cancel_on_signal(moving).await.unwrap_or(Ok(()));
    signals.exit_on_next();

    // The commits that were already sent count too. Closing the consumer then requeues all other messages.
    while let Some((delivery, outcome)) = committing.next().await {
        let recorded = record_outcome(delivery, outcome, &mut stats);
        result = result.and(recorded.map(drop));
    }

    // Release instead of nack: a refusal by the target topic must not count as a failed attempt.
    stats.held.values().flat_map(BTreeMap::values).for_each(|delivery| drop(delivery.release()));
    consumer.close().await;
    result.inspect_err(|_| {
        if stats.moved > 0 {
            output.note(format!("moved {} before the error", counted(stats.moved, "message")));
        }
    })?;

    let MoveStats { moved, stale, unknown, refused, refusal, .. } = &stats;
    let moved = counted(*moved, "message");
    let text = format!(
        "moved {moved}; {refused} refused, {stale} redelivered before the commit, {unknown} with unknown outcome"
    );
    output.result(text, &stats)?;
    let Some(refusal) = refusal else { return Ok(()) };
    let held_max = Limits::default().credit_max;
    let stopped_early = if stats.held.keys().any(|shard| stats.held_count(*shard) >= held_max) {
        format!(", and the command stopped because it can skip at most {held_max} per shard")
    } else {
        String::new()
    };
    let text = format!(
        "{refused} messages stay in subscription {}{stopped_early}; last refusal: {}",
        args.subscription, refusal.message
    );
    Err(Failure::Refused(Refusal::new(refusal.reason, text)))
}

/// Explains why no messages arrive from a paused subscription. The note is only advice, so errors are ignored.
async fn note_if_paused(client: &Client, name: &str, output: Output) {
    let Ok(description) = client.describe_subscription(name).await else { return };
    if description.subscription.is_some_and(|subscription| subscription.pause.is_some()) {
        let resume = Command::new("subscription resume").argument(name);
        output.note(format!("subscription {name} is paused: no messages are moved until you run `{resume}`"));
    }
}

async fn move_messages(
    args: &MoveArgs,
    consumer: &mut Consumer,
    publisher: &Publisher,
    mut ttls: TopicTtls,
    committing: &mut Commits,
    stats: &mut MoveStats,
) -> Result<(), Failure> {
    let mut accepted_count = 0;
    let mut idle_since = Instant::now();
    let credits: BTreeMap<u32, u32> =
        consumer.attachments().map(|a| a.borrow().clone()).map(|a| (a.shard, a.credit)).collect();
    while args.count.is_none_or(|count| stats.moved < count) {
        let may_take = args.count.is_none_or(|count| accepted_count < count);
        tokio::select! {
            biased;
            Some((delivery, outcome)) = committing.next(), if !committing.is_empty() => {
                idle_since = Instant::now();
                let shard = Delivery::shard(&delivery);
                if !record_outcome(delivery, outcome, stats)? {
                    accepted_count -= 1;
                    // Each held message uses one unit of the consumer's credit, so raise the credit, up to its limit.
                    let held = stats.held_count(shard);
                    if held >= Limits::default().credit_max {
                        return Ok(());
                    }
                    consumer.set_credit(shard, credits.get(&shard).map_or(1, |credit| credit + held));
                }
            }
            next = consumer.next(), if may_take => {
                let Some(delivery) = next.transpose()? else { return Ok(()) };
                accepted_count += 1;
                idle_since = Instant::now();
                let message = strip_dead_letter_headers(&delivery.message, &args.topic);
                let message = ttls.apply(&delivery.topic, message).await;
                let message = with_original_times(message, delivery.timestamp, SystemClock.now());
                let commit = Commit::new().ack(&delivery).publish(&args.topic, message).must_store();
                let sent = publisher.send_commit(commit).await;
                let outcome = async move { sent?.await };
                committing.push(Box::pin(async move { (delivery, outcome.await.map(drop)) }));
            }
            () = sleep_until(idle_since + args.idle.unwrap_or_default()),
                if args.idle.is_some() && committing.is_empty() => return Ok(()),
        }
    }
    Ok(())
}

/// Returns the message to publish to `target_topic`. A dead letter that returns to its original topic loses its
/// dead-letter headers. In any other topic, it keeps these headers, which explain why it failed.
fn strip_dead_letter_headers(message: &Message, target_topic: &str) -> Message {
    let mut message = message.clone();
    let is_original_topic = |(name, value): &(String, Bytes)| {
        name == "quorate-dead-letter-topic" && value.as_ref() == target_topic.as_bytes()
    };
    if message.headers.iter().any(is_original_topic) {
        message.headers.retain(|(name, _)| !name.starts_with("quorate-dead-letter-"));
    }
    message
}

/// Makes the copy become due and expire together with the original.
fn with_original_times(message: Message, stored_at: Millis, now: Millis) -> Message {
    without_ended_ttl(message.copy_of_stored(stored_at), stored_at, now)
}

/// Records the outcome of a commit. Returns true if the message was moved.
fn record_outcome<T>(
    delivery: Delivery,
    outcome: Result<T, PublishError>,
    stats: &mut MoveStats,
) -> Result<bool, Failure> {
    match outcome {
        Ok(_) => {
            stats.moved += 1;
            return Ok(true);
        }
        Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => stats.stale += 1,
        Err(PublishError::Refused(refusal)) if affects_only_one_message(refusal.reason) => {
            stats.hold(delivery, refusal)
        }
        Err(error @ (PublishError::Refused(_) | PublishError::Closed)) => return Err(error.into()),
        Err(
            PublishError::NotSent { .. }
            | PublishError::TimedOut { .. }
            | PublishError::OutcomeUnknown
            | PublishError::Duplicate,
        ) => {
            // If the commit did succeed, this nack has no effect.
            drop(delivery.nack());
            stats.unknown += 1;
        }
    }
    Ok(false)
}

/// Returns true if the refusal concerns only one message, so that other messages can still be moved.
fn affects_only_one_message(reason: Reason) -> bool {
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
    fn copy_keeps_the_times_of_its_original_and_never_expires_on_arrival() {
        let seconds = Duration::from_secs;
        let copy_at = |now| {
            let message = Message::new("x").delay(seconds(3)).ttl(seconds(5));
            let copy = with_original_times(message, Millis::new(1_000), Millis::new(now));
            (copy.deliver_at.get(), copy.delay, copy.ttl)
        };
        assert_eq!(copy_at(8_999), (4_000, Duration::ZERO, seconds(5)));
        assert_eq!(copy_at(9_000), (4_000, Duration::ZERO, Duration::ZERO));
    }

    #[test]
    fn dead_letter_headers_are_stripped_only_for_the_original_topic() {
        let message = Message::new("x")
            .header("own", "1")
            .header("quorate-dead-letter-topic", "orders")
            .header("quorate-dead-letter-reason", "rejected");
        let names = |to| {
            strip_dead_letter_headers(&message, to).headers.into_iter().map(|(n, _)| n).collect::<Vec<_>>()
        };
        assert_eq!(names("orders"), ["own"]);
        assert_eq!(names("archive").len(), 3);
    }
}
