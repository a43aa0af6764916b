//! `quorate read`: prints the retained messages of a topic without consuming them.

use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{MessageDocument, message_line, raw_line};
use crate::process::runtime::Work;
use clap::Args;
use quorate_client::{ReadFrom, ReadOptions, syntax};
use quorate_types::{Millis, Reason};

const EXAMPLES: &str = "\
Reading changes nothing and needs no queue. A message that all queues have settled can be read
only if the topic has a retention limit (see `quorate topic create --help`).

Examples:
  quorate read orders                                 all retained messages
  quorate read orders --last 10
  quorate read orders --offset 1000 --limit 5
  quorate read orders --key customer-7                only messages with this key
  quorate read orders --time 2026-01-31T12:00:00Z --output json";

/// The arguments of `quorate read`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ReadArgs {
    /// Topic or stream to read.
    topic: String,
    /// Start at this offset, or the next retained one.
    #[arg(long, value_name = "N", group = "from")]
    offset: Option<u64>,
    /// Start at this time (RFC 3339, or milliseconds since 1970).
    #[arg(long, value_name = "TIME", group = "from", value_parser = syntax::parse_time)]
    time: Option<Millis>,
    /// Only the newest N messages.
    #[arg(long, value_name = "N", group = "from")]
    last: Option<u64>,
    /// Only messages with this key.
    ///
    /// With --last, searches only the newest N messages.
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Print at most N messages.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Include everything that was confirmed before this command started.
    #[arg(long)]
    linearizable: bool,
    /// Print only the payload.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(crate) fn run(args: ReadArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ReadArgs, output: Output) -> Result<(), Failure> {
    let from = args.offset.map(ReadFrom::Offset).or(args.time.map(ReadFrom::Time));
    let from = from.or(args.last.map(ReadFrom::Newest)).unwrap_or(ReadFrom::Oldest);
    let key = args.key.map(Into::into);
    let options = ReadOptions { from, limit: args.limit, linearizable: args.linearizable, key };
    let client = args.client.connect().await?;

    let mut topic = args.topic;
    let mut reader = client.read(&topic, options.clone());
    let mut next = reader.next().await;
    if matches!(&next, Some(Err(error)) if error.refusal().reason == Reason::TopicNotFound)
        && let Some(stream) = client.find_stream(&topic).await
    {
        topic = stream.name;
        reader = client.read(&topic, options);
        next = reader.next().await;
    }

    while let Some(stored) = next.transpose()? {
        if output.is_json() {
            output.document(&MessageDocument::new(&topic, &stored))?;
        } else if args.raw {
            output.bytes(&raw_line(&stored.message))?;
        } else {
            output.line(message_line(&topic, stored.offset, &stored.message))?;
        }
        next = reader.next().await;
    }
    Ok(())
}
