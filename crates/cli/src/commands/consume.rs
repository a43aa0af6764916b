//! `quorate consume`

use crate::args::ClientArgs;
use crate::clients::{connect, each_shard};
use crate::failure::Failure;
use crate::output::{Output, bytes_field};
use crate::signals::Signals;
use clap::Args;
use quorate_client::{
    CallError, Client, Consumer, ConsumerOptions, Delivery, Message, PeekOptions, Peeked, Settling, v1,
};
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// Messages of one look.
const LOOK_MESSAGES: u64 = 1_000;
/// Pause between two looks when there was nothing more: too short for people to notice.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Prints each message and acks it, unless an option says otherwise. Runs until Ctrl-C, --count or --idle ends
it.

Examples:
  quorate consume packing
  quorate consume packing --count 1 --raw            only the payload
  quorate consume packing --idle 2s --output json    all waiting messages, one JSON object per line
  quorate consume packing --no-ack --count 10        look, and leave everything in the queue
  quorate consume packing --reject --count 1         make a message a dead letter
  quorate consume questions --reply-with 42          reply to `quorate request`";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConsumeArgs {
    /// Subscription to consume from.
    subscription: String,
    /// Stop after this many messages.
    ///
    /// The cluster sends no more than this number. In a namespace with several shards, each shard sends up to this
    /// number.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no message arrives for this long.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    idle: Option<Duration>,
    /// Show ready messages and leave them in the queue.
    ///
    /// No delivery attempt is counted. A message that returns to a position before the last one shown is skipped.
    #[arg(long)]
    no_ack: bool,
    /// Nack each message, so that it is redelivered after the backoff.
    #[arg(long, conflicts_with_all = ["no_ack", "reject"])]
    nack: bool,
    /// Reject each message, so that it becomes a dead letter.
    #[arg(long, conflicts_with = "no_ack")]
    reject: bool,
    /// Send this reply to each request before settling it.
    #[arg(long, value_name = "CONTENT", conflicts_with = "no_ack")]
    reply_with: Option<String>,
    /// Print only the payload.
    #[arg(long)]
    raw: bool,
    /// Maximum number of unsettled messages to hold.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    credit: u32,
    /// Consumer priority; higher priorities receive messages first.
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: ConsumeArgs, output: Output) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = connect(&args.client).await?;
    if args.no_ack {
        return tokio::select! {
            biased;
            _ = signals.next() => Ok(()),
            ended = look(&args, &client, output) => ended,
        };
    }
    // What is beyond the count should stay with other consumers, and keep its attempts.
    let wanted = args.count.and_then(|n| u32::try_from(n).ok()).unwrap_or(u32::MAX).max(1);
    let options = ConsumerOptions {
        credit: args.credit.min(wanted),
        priority: args.priority,
        messages_max: args.count.unwrap_or_default(),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consume(&args.subscription, options).await?;
    let (acks, settling) = mpsc::unbounded_channel();
    let unsettled = tokio::spawn(count_unsettled(settling));
    let mut printed = 0;
    let ended = tokio::select! {
        biased;
        _ = signals.next() => Ok(()),
        ended = take(&args, &mut consumer, &mut printed, &acks, output) => ended,
    };
    signals.exit_on_next();
    // Acks that are on their way are answered before this returns.
    consumer.close().await;
    drop(acks);
    ended?;
    match unsettled.await {
        Ok(0) => Ok(()),
        Ok(unsettled) => Err(Failure::NotSettled { unsettled, printed }),
        Err(_) => Err(Failure::Interrupted),
    }
}

/// Shows what is ready, and goes on when more is.
async fn look(args: &ConsumeArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut places: Vec<(u32, Client, u64)> = each_shard(client)
        .await?
        .into_iter()
        .map(|(shard, client)| (shard.unwrap_or_default(), client, 0))
        .collect();
    let (mut left, mut shown) = (args.count.unwrap_or(u64::MAX), Instant::now());
    while left > 0 {
        let mut is_more = false;
        for (shard, client, position) in &mut places {
            let options = PeekOptions {
                position: *position,
                limit: u32::try_from(left.min(LOOK_MESSAGES)).unwrap_or(u32::MAX),
                states: vec![v1::PeekState::Ready],
                linearizable: false,
            };
            let page = client.peek(&args.subscription, options).await?;
            for peeked in &page.messages {
                print(args, &Shown::peeked(*shard, peeked), output)?;
                (*position, shown) = (peeked.position.saturating_add(1), Instant::now());
            }
            *position = page.next_position.unwrap_or(*position);
            is_more |= page.next_position.is_some();
            left = left.saturating_sub(page.messages.len() as u64);
            if left == 0 {
                return Ok(());
            }
        }
        if !is_more {
            if args.idle.is_some_and(|idle| shown.elapsed() >= idle) {
                return Ok(());
            }
            sleep(LOOK_AGAIN).await;
        }
    }
    Ok(())
}

async fn count_unsettled(mut acks: mpsc::UnboundedReceiver<Settling>) -> u64 {
    let mut unsettled = 0;
    while let Some(settling) = acks.recv().await {
        unsettled += u64::from(settling.await.is_err());
    }
    unsettled
}

async fn take(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    printed: &mut u64,
    acks: &mpsc::UnboundedSender<Settling>,
    output: Output,
) -> Result<(), Failure> {
    while args.count.is_none_or(|count| *printed < count) {
        let next = match args.idle {
            Some(idle) => match timeout(idle, consumer.next()).await {
                Ok(next) => next,
                Err(_) => return Ok(()),
            },
            None => consumer.next().await,
        };
        let Some(delivery) = next else { return Ok(()) };
        let delivery = delivery?;
        // If the output is closed, as by `head`, the reader has not seen this message.
        print(args, &Shown::delivered(&delivery), output).inspect_err(|_| drop(delivery.release()))?;
        *printed += 1;
        if let Some(content) = &args.reply_with {
            reply(&delivery, content, output).await?;
        }
        let settling = match (args.nack, args.reject) {
            (true, _) => delivery.nack(),
            (_, true) => delivery.reject(),
            _ => delivery.ack(),
        };
        // Credit bounds how many are on their way; the channel is open until the end.
        let _ = acks.send(settling);
    }
    Ok(())
}

/// A requester that is gone is no failure of this consumer's.
async fn reply(delivery: &Delivery, content: &str, output: Output) -> Result<(), Failure> {
    match delivery.reply(Message::new(content.to_owned())).await {
        Ok(()) => Ok(()),
        Err(CallError::Refused(refusal)) => {
            output.note(format!("no reply to {}@{}: {refusal}", delivery.topic, delivery.offset));
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// A message as it is shown.
struct Shown<'a> {
    topic: &'a str,
    offset: u64,
    timestamp_ms: u64,
    message: &'a Message,
    position: u64,
    /// The one in which it was delivered, or would be next.
    attempt: u32,
    shard: u32,
}

impl<'a> Shown<'a> {
    fn delivered(delivery: &'a Delivery) -> Self {
        Self {
            topic: &delivery.topic,
            offset: delivery.offset,
            timestamp_ms: delivery.timestamp.get(),
            message: &delivery.message,
            position: delivery.position,
            attempt: delivery.attempt,
            shard: delivery.shard(),
        }
    }

    fn peeked(shard: u32, peeked: &'a Peeked) -> Self {
        Self {
            topic: &peeked.topic,
            offset: peeked.stored.offset,
            timestamp_ms: peeked.stored.timestamp.get(),
            message: &peeked.stored.message,
            position: peeked.position,
            attempt: peeked.attempts.saturating_add(1),
            shard,
        }
    }
}

fn print(args: &ConsumeArgs, shown: &Shown<'_>, output: Output) -> Result<(), Failure> {
    let Shown { topic, offset, timestamp_ms, message, position, attempt, shard } = *shown;
    if output.is_json() {
        let mut document = message_document(topic, offset, timestamp_ms, message);
        document.insert("position".to_owned(), position.into());
        document.insert("attempt".to_owned(), attempt.into());
        document.insert("shard".to_owned(), shard.into());
        return output.document(&Value::Object(document));
    }
    if args.raw {
        return output.bytes(&raw_line(message));
    }
    let again = if attempt > 1 { format!("  (attempt {attempt})") } else { String::new() };
    output.line(format!("{}{again}", message_line(topic, offset, message)))
}

/// The payload and a line break.
pub(super) fn raw_line(message: &Message) -> Vec<u8> {
    let mut line = message.payload.to_vec();
    line.push(b'\n');
    line
}

/// Formats a message as text: position, subject, key and dead-letter reason if it has them, and payload.
pub(super) fn message_line(topic: &str, offset: u64, message: &Message) -> String {
    let subject = if message.subject.is_empty() { "-" } else { &message.subject };
    let mut line = format!("{topic}@{offset}  {subject}  ");
    if !message.key.is_empty() {
        line += &format!("key={}  ", String::from_utf8_lossy(&message.key));
    }
    // The cluster appends its headers after the publisher's headers.
    if let Some((_, reason)) = message.headers.iter().rfind(|(name, _)| name == "quorate-dead-letter-reason")
    {
        line += &format!("dead-letter={}  ", String::from_utf8_lossy(reason));
    }
    line + &String::from_utf8_lossy(&message.payload)
}

/// A message for scripts.
pub(super) fn message_document(
    topic: &str,
    offset: u64,
    timestamp_ms: u64,
    message: &Message,
) -> Map<String, Value> {
    let mut document = Map::new();
    document.insert("topic".to_owned(), topic.into());
    document.insert("offset".to_owned(), offset.into());
    document.insert("timestamp_ms".to_owned(), timestamp_ms.into());
    content_document(&mut document, message);
    document
}

/// What a message says by itself, for scripts.
pub(super) fn content_document(document: &mut Map<String, Value>, message: &Message) {
    document.insert("subject".to_owned(), message.subject.clone().into());
    bytes_field(document, "key", &message.key);
    if !message.message_id.is_empty() {
        document.insert("message_id".to_owned(), message.message_id.clone().into());
    }
    if !message.headers.is_empty() {
        let headers = message.headers.iter().map(|(name, value)| {
            let mut header = Map::new();
            header.insert("name".to_owned(), json!(name));
            bytes_field(&mut header, "value", value);
            Value::Object(header)
        });
        document.insert("headers".to_owned(), headers.collect());
    }
    bytes_field(document, "payload", &message.payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_shown_to_people_and_to_scripts() {
        let message = Message::new("a book").subject("7.paid").header("h", "v");
        assert_eq!(message_line("orders", 3, &message), "orders@3  7.paid  a book");
        let document = Value::Object(message_document("orders", 3, 5, &message));
        assert_eq!(document["payload"], "a book");
        assert_eq!(document["headers"], json!([{ "name": "h", "value": "v" }]));
    }
}
