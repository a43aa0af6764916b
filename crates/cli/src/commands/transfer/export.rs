//! `quorate export`: writes the messages of a topic or queue as JSON lines.

use crate::connect::clients::ClientArgs;
use crate::connect::peeker::Peeker;
use crate::output::failure::Failure;
use crate::output::{Output, counted, json_line, terminal, write_failure};
use crate::process::output_file::PRIVATE_MODE;
use crate::process::runtime::Work;
use clap::Args;
use quorate_client::{Client, PeekOptions, ReadFrom, ReadOptions, StoredMessage, syntax};
use quorate_node::SystemClock;
use quorate_types::{Clock, Millis};
use serde::Serialize;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use tokio::fs::OpenOptions;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};

const EXAMPLES: &str = "\
Each line describes one message: its position, routing key, key, headers and payload. Binary data is written in
base64. Only retained messages can be exported, and exporting changes nothing. A message from AMQP 1.0 is written
as a client of AMQP 0-9-1 would receive it.

Examples:
  quorate export orders --file orders.jsonl
  quorate export orders --offset 1000 >> orders.jsonl        continue an earlier export
  quorate export --queue packing | jq .payload               its unsettled messages
  quorate import orders --file orders.jsonl --producer monday";

/// The arguments of `quorate export`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ExportArgs {
    /// Topic to export.
    #[arg(required_unless_present = "queue")]
    topic: Option<String>,
    /// Export the unsettled messages of this queue instead.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topic", "offset", "time"])]
    queue: Option<String>,
    /// Start at this offset, or the next retained one.
    #[arg(long, value_name = "N", conflicts_with = "time")]
    offset: Option<u64>,
    /// Start at this time (RFC 3339, or milliseconds since 1970).
    #[arg(long, value_name = "TIME", value_parser = syntax::parse_time)]
    time: Option<Millis>,
    /// Export at most N messages.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// File to append to, or `-` for standard output.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Serialize)]
struct Exported {
    messages: u64,
    next_offset: Option<u64>,
}

/// Runs the command.
pub(crate) fn run(args: ExportArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ExportArgs, output: Output) -> Result<(), Failure> {
    let client = args.client.connect().await?;
    let is_stdout = args.file == Path::new("-");
    let mut out = if is_stdout {
        Destination::new(tokio::io::stdout())
    } else {
        check_source_exists(&args, &client).await?;
        let file = OpenOptions::new().append(true).create(true).mode(PRIVATE_MODE).open(&args.file).await;
        Destination::new(file.map_err(Failure::cannot_use(&args.file))?)
    };
    let next_offset = match (&args.topic, &args.queue) {
        (Some(topic), _) => export_topic(&args, topic, &client, &mut out).await?,
        (None, Some(name)) => export_queue(&args, name, &client, &mut out).await.map(|()| None)?,
        (None, None) => return Err(Failure::Usage("specify a topic or --queue".to_owned())),
    };
    out.writer.flush().await.map_err(write_failure)?;
    let next = next_offset.map(|next| format!("; the next offset is {next}")).unwrap_or_default();
    let summary = format!("exported {}{next}", counted(out.messages, "message"));
    if is_stdout {
        output.note(summary);
        return Ok(());
    }
    output.result(summary, &Exported { messages: out.messages, next_offset })
}

/// A mistyped name must not leave an empty file behind.
async fn check_source_exists(args: &ExportArgs, client: &Client) -> Result<(), Failure> {
    if let Some(topic) = &args.topic {
        client.describe_topic(topic).await?;
    }
    if let Some(queue) = &args.queue {
        client.describe_queue(queue).await?;
    }
    Ok(())
}

/// Writes the messages of a topic. Returns the offset after the last exported message, or `None` if no message was exported.
async fn export_topic(
    args: &ExportArgs,
    topic: &str,
    client: &Client,
    out: &mut Destination,
) -> Result<Option<u64>, Failure> {
    let from = args.offset.map(ReadFrom::Offset).or(args.time.map(ReadFrom::Time)).unwrap_or_default();
    let options = ReadOptions { from, limit: args.limit, linearizable: true, key: None };
    let mut reader = client.read(topic, options);
    let mut next_offset = None;
    while let Some(stored) = reader.next().await.transpose()? {
        next_offset = Some(stored.offset + 1);
        out.write(topic, stored).await?;
    }
    Ok(next_offset)
}

async fn export_queue(
    args: &ExportArgs,
    name: &str,
    client: &Client,
    out: &mut Destination,
) -> Result<(), Failure> {
    let limit = args.limit.unwrap_or(u64::MAX);
    let options = PeekOptions { linearizable: true, ..PeekOptions::default() };
    let mut peeker = Peeker::new(client.clone(), name, options, limit);

    while out.messages < limit
        && let Some(peeked) = peeker.next().await?
    {
        let mut stored = peeked.stored;
        stored.message = stored.message.without_ended_ttl(stored.timestamp, SystemClock.now());
        out.write(&peeked.topic, stored).await?;
    }
    Ok(())
}

/// Where the lines are written. Buffered, unlike [`Output`], because an export can have millions of lines.
struct Destination {
    writer: BufWriter<Box<dyn AsyncWrite + Unpin>>,
    is_terminal: bool,
    /// Number of messages that were written.
    messages: u64,
}

impl Destination {
    fn new(writer: impl AsyncWrite + AsFd + Unpin + 'static) -> Self {
        let is_terminal = writer.as_fd().is_terminal();
        Self { writer: BufWriter::new(Box::new(writer)), is_terminal, messages: 0 }
    }

    async fn write(&mut self, topic: &str, stored: StoredMessage) -> Result<(), Failure> {
        let mut line =
            json_line::encode(topic, stored).map_err(|e| Failure::Output(std::io::Error::other(e)))?;
        line.push(b'\n');
        if self.is_terminal {
            line = terminal::escape(&line).into_bytes();
        }
        self.messages += 1;
        self.writer.write_all(&line).await.map_err(write_failure)
    }
}
