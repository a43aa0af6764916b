//! `quorate consume`: prints the messages of a queue and settles (acks, nacks or rejects) each one.

use crate::connect::clients::ClientArgs;
use crate::connect::peeker::Peeker;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{MessageDocument, message_line, raw_line};
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use clap::Args;
use quorate_client::{
    Consumer, ConsumerOptions, Delivery, Message, PeekOptions, PublishError, SettleFuture, StoredMessage, v1,
};
use serde::Serialize;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// Pause between peeks when no more messages are ready. It is too short for users to notice.
const PEEK_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Prints each message and acks it, unless you use --nack, --reject or --no-ack. Runs until you press Ctrl-C, or
until the limit of --count or --idle is reached.

Examples:
  quorate consume packing
  quorate consume packing --count 1 --raw            only the payload
  quorate consume packing --idle 2s --output json    all waiting messages, one JSON object per line
  quorate consume packing --no-ack --count 10        print messages without consuming them
  quorate consume packing --reject --count 1 --yes   reject one message
  quorate consume questions --reply-with 42          reply to `quorate request`";

/// The arguments of `quorate consume`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConsumeArgs {
    /// Queue to consume from.
    queue: String,
    /// Stop after this many messages.
    ///
    /// The cluster sends no more than this number.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no message arrives for this long.
    #[arg(long, value_name = "DURATION", value_parser = quorate_client::syntax::parse_duration)]
    idle: Option<Duration>,
    /// Print ready messages without consuming them.
    ///
    /// This does not count as a delivery attempt. A message that is requeued at a position before the last printed
    /// message is not printed.
    #[arg(long)]
    no_ack: bool,
    /// Nack each message, so that it is redelivered after the backoff.
    #[arg(long, group = "failing", conflicts_with = "no_ack")]
    nack: bool,
    /// Reject each message, which deletes it or makes it a dead letter.
    ///
    /// Needs --yes. A queue without a dead-letter exchange keeps a rejected message only if it has keep-rejected, and only
    /// within its limits on dead letters.
    #[arg(long, group = "failing", conflicts_with = "no_ack")]
    reject: bool,
    /// Reject the messages even if that deletes them.
    #[arg(long, requires = "reject")]
    yes: bool,
    /// Say why the messages failed, with --nack or --reject.
    ///
    /// A message that becomes a dead letter keeps the first 256 bytes of this text.
    #[arg(long, value_name = "TEXT", requires = "failing")]
    failure: Option<String>,
    /// Send this reply to each request before settling it.
    #[arg(long, value_name = "CONTENT", conflicts_with = "no_ack")]
    reply_with: Option<String>,
    /// Print only the payload.
    #[arg(long)]
    raw: bool,
    /// Maximum number of unsettled messages to hold.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=65_535))]
    credit: u32,
    /// Consumer priority; higher priorities receive messages first.
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(crate) fn run(args: ConsumeArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ConsumeArgs, output: Output) -> Result<(), Failure> {
    // Even a queue that keeps rejected messages can reach its limits while the command runs.
    if args.reject && !args.yes {
        let text = "--reject can delete messages: `quorate queue describe` shows whether the queue has keep-rejected or a \
                    dead-letter exchange. Add --yes to reject them";
        return Err(Failure::Usage(text.to_owned()));
    }

    let signals = Signals::catch()?;
    if args.no_ack {
        return signals.cancel_on_signal(peek_messages(&args, &signals, output)).await.unwrap_or(Ok(()));
    }
    let options = ConsumerOptions {
        credit: credit_for(args.credit, args.count),
        priority: args.priority,
        messages_max: args.count.unwrap_or_default(),
        ..ConsumerOptions::default()
    };
    let attach =
        async { Ok::<_, Failure>(args.client.connect().await?.consume(&args.queue, options).await?) };
    let Some(mut consumer) = signals.cancel_on_signal(attach).await.transpose()? else { return Ok(()) };
    let (acks, settling) = mpsc::unbounded_channel();
    let unsettled_task = tokio::spawn(count_unsettled(settling));
    let mut printed = 0;
    let consuming = consume_messages(&args, &mut consumer, &mut printed, &acks, &signals, output);
    let result = signals.cancel_on_signal(consuming).await.unwrap_or(Ok(()));
    signals.exit_on_next();
    // `close` waits for the results of the acks in flight.
    consumer.close().await;
    drop(acks);
    result?;
    match unsettled_task.await {
        Ok(0) => Ok(()),
        Ok(unsettled) => Err(Failure::NotSettled { unsettled, printed }),
        Err(_) => Err(Failure::Interrupted),
    }
}

/// Limits `--credit` to `--count`. Other consumers should get the remaining messages, with no attempt used up.
pub(super) fn credit_for(credit: u32, count: Option<u64>) -> u32 {
    count.and_then(|count| u32::try_from(count).ok()).map_or(credit, |count| credit.min(count.max(1)))
}

/// Prints ready messages without leasing them, and polls for new ones.
async fn peek_messages(args: &ConsumeArgs, signals: &Signals, output: Output) -> Result<(), Failure> {
    let (mut remaining, mut last_printed) = (args.count.unwrap_or(u64::MAX), Instant::now());
    let options = PeekOptions { states: vec![v1::PeekState::Ready], ..PeekOptions::default() };
    let mut peeker = Peeker::new(args.client.connect().await?, &args.queue, options, remaining);

    while remaining > 0 {
        if let Some(peeked) = peeker.next().await? {
            let next_attempt = peeked.attempts.saturating_add(1);
            print(args, &peeked.topic, &peeked.stored, peeked.position, next_attempt, output)?;
            remaining -= 1;
            last_printed = Instant::now();

            if signals.received() {
                break;
            }
        } else if args.idle.is_some_and(|idle| last_printed.elapsed() >= idle) {
            break;
        } else {
            sleep(PEEK_INTERVAL).await;
        }
    }
    Ok(())
}

/// Waits for the result of each settlement, and returns the number that the cluster did not confirm.
async fn count_unsettled(mut acks: mpsc::UnboundedReceiver<SettleFuture>) -> u64 {
    let mut unsettled = 0;
    while let Some(settling) = acks.recv().await {
        unsettled += u64::from(settling.await.is_err());
    }
    unsettled
}

async fn consume_messages(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    printed: &mut u64,
    acks: &mpsc::UnboundedSender<SettleFuture>,
    signals: &Signals,
    output: Output,
) -> Result<(), Failure> {
    // While messages are ready, this loop never yields to `cancel_on_signal`, so it checks for a signal itself.
    while !signals.received() && args.count.is_none_or(|count| *printed < count) {
        let next = match args.idle {
            Some(idle) => timeout(idle, consumer.next()).await.unwrap_or(None),
            None => consumer.next().await,
        };
        let Some(delivery) = next.transpose()? else { return Ok(()) };
        let Delivery { offset, timestamp, position, attempt, .. } = delivery;
        let stored = StoredMessage { offset, timestamp, message: delivery.message.clone() };
        // If the output is closed, as by `head`, the reader has not seen this message.
        print(args, &delivery.topic, &stored, position, attempt, output)
            .inspect_err(|_| drop(delivery.release()))?;
        *printed += 1;
        if let Some(content) = &args.reply_with {
            reply(&delivery, content, output).await?;
        }

        let delivery = delivery.with_failure(args.failure.as_deref().unwrap_or_default());
        let settling = match (args.nack, args.reject) {
            (true, _) => delivery.nack(),
            (_, true) => delivery.reject(),
            _ => delivery.ack(),
        };
        // The credit limits the length of this channel. The receiver outlives this loop.
        let _ = acks.send(settling);
    }
    Ok(())
}

/// Replies to a request. A refusal, for example because the requester has disconnected, is only reported as a note.
async fn reply(delivery: &Delivery, content: &str, output: Output) -> Result<(), Failure> {
    match delivery.reply(Message::new(content.to_owned())).await {
        Err(PublishError::Refused(refusal)) => {
            output.note(format!("cannot reply to {}@{}: {refusal}", delivery.topic, delivery.offset));
            Ok(())
        }
        result => Ok(result?),
    }
}

#[derive(Serialize)]
struct DeliveryDocument<'a> {
    #[serde(flatten)]
    message: MessageDocument<'a>,
    position: u64,
    attempt: u32,
}

/// Prints a delivered or peeked message.
fn print(
    args: &ConsumeArgs,
    topic: &str,
    stored: &StoredMessage,
    position: u64,
    attempt: u32,
    output: Output,
) -> Result<(), Failure> {
    if output.is_json() {
        return output.document(&DeliveryDocument {
            message: MessageDocument::new(topic, stored),
            position,
            attempt,
        });
    }
    if args.raw {
        return output.bytes(&raw_line(&stored.message));
    }
    let attempt_suffix = if attempt > 1 { format!("  (attempt {attempt})") } else { String::new() };
    output.line(format!("{}{attempt_suffix}", message_line(topic, stored.offset, &stored.message)))
}
