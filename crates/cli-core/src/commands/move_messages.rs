//! `quorate move`: moves messages from a queue to another queue or to a topic, exactly once.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use clap::Args;
use quorate_client::syntax::Command;
use quorate_client::{Client, Destination, MoveOptions, MoveOutcome, Mover, PublisherOptions, Refusal};
use quorate_node::SystemClock;
use quorate_types::Clock;
use serde_json::json;
use std::time::Duration;

/// A move to a queue fails after this long without a message. Replacing a failed node takes less.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
Each message is published and acked in one step, so it is moved exactly once and in order, even if this command or
a node crashes. It keeps its payload, key, headers, id and AMQP properties.

A move to a queue takes the messages that are ready now, and stops if the destination refuses one. As in RabbitMQ,
they arrive through the default exchange, with the name of the queue as their routing key.

A move to a topic keeps the routing key. It runs until you press Ctrl-C, or until the limit of --count or --idle is
reached. It skips a message that the topic would not store, because no binding matches it or because the topic has
already seen its message id. Several commands can share the work.

To return dead letters to the queues in which they failed, use `quorate redrive`.

Examples:
  quorate move emails_error emails                   count the messages
  quorate move emails_error emails --yes             move all of them
  quorate move emails_error emails --count 10        move the first 10
  quorate move failed --topic orders --idle 2s       republish them to all queues of orders";

/// The arguments of `quorate move`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct MoveArgs {
    /// Queue to take messages from.
    queue: String,
    /// Queue or topic to move the messages to.
    to: String,
    /// The destination is a topic instead of a queue.
    #[arg(long = "topic")]
    is_topic: bool,
    /// Stop after this many messages.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Move all ready messages, instead of only counting them.
    #[arg(long)]
    yes: bool,
    /// Stop when no message arrives for this long.
    #[arg(long, value_name = "DURATION", requires = "is_topic", value_parser = quorate_client::syntax::parse_duration)]
    idle: Option<Duration>,
    /// Maximum number of messages in progress.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    credit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub fn run(args: MoveArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: MoveArgs, output: Output) -> Result<(), Failure> {
    let signals = Signals::catch()?;
    let Some(mut mover) = signals.cancel_on_signal(start(&args, output)).await.transpose()? else {
        return Ok(());
    };

    let spinner = output.spinner("moving");
    let result = signals.cancel_on_signal(mover.run()).await.unwrap_or(Ok(()));
    signals.exit_on_next();
    let MoveOutcome { moved, unknown, skipped, refusal } = mover.finish().await;
    spinner.finish_and_clear();

    let mut text = format!("moved {} from {} to {}", counted(moved, "message"), args.queue, args.to);
    if unknown > 0 {
        text += &format!("; {unknown} more got no answer, and each of them is in exactly one of the two");
    }
    output.result(text, &json!({ "moved": moved, "refused": skipped, "unknown": unknown }))?;
    result?;

    let Some(Refusal { reason, message }) = refusal else { return Ok(()) };
    let text = format!("{skipped} messages stay in queue {}; last refusal: {message}", args.queue);
    Err(Failure::Refused(Refusal::new(reason, text)))
}

async fn start(args: &MoveArgs, output: Output) -> Result<Mover, Failure> {
    let client = args.client.connect().await?;
    let mut options = MoveOptions {
        count: args.count,
        idle: args.idle,
        credit: args.credit,
        timeout: PublisherOptions::default().timeout,
        now: SystemClock.now(),
    };

    let destination = if args.is_topic {
        note_if_paused(&client, &args.queue, output).await;
        Destination::Topic(args.to.clone())
    } else {
        options.count = Some(confirmed_count(args, &client).await?);
        options.idle = Some(STALL_TIMEOUT);
        Destination::Queue(args.to.clone())
    };

    Ok(client.start_move(&args.queue, destination, options).await?)
}

/// The number of messages to move to a queue. Fails unless the user has named it, or has agreed to move all.
async fn confirmed_count(args: &MoveArgs, client: &Client) -> Result<u64, Failure> {
    let ready = client.preview_move(&args.queue).await?.ready;
    if args.yes || args.count.is_some() || ready == 0 {
        return Ok(args.count.unwrap_or(ready));
    }

    client.check_destination(&Destination::Queue(args.to.clone())).await?;
    Err(Failure::Usage(format!(
        "this would move {} from {} to {}: add --yes to move them",
        counted(ready, "message"),
        args.queue,
        args.to
    )))
}

/// Explains why no messages arrive from a paused queue. The note is only advice, so errors are ignored.
async fn note_if_paused(client: &Client, name: &str, output: Output) {
    let Ok(description) = client.describe_queue(name).await else { return };
    if description.queue.is_some_and(|queue| queue.pause.is_some()) {
        let resume = Command::new("queue resume").argument(name);
        output.note(format!("queue {name} is paused: no messages are moved until you run `{resume}`"));
    }
}
