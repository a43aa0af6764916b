//! `quorate export`

use super::time;
use crate::args::ClientArgs;
use crate::clients::{connect, each_shard};
use crate::failure::Failure;
use crate::line::{self, Place};
use crate::output::Output;
use crate::terminal;
use clap::Args;
use quorate_client::{Client, PeekOptions, ReadFrom, ReadOptions, StoredMessage};
use quorate_types::Millis;
use serde_json::json;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use tokio::fs::OpenOptions;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};

/// Messages of one look at a subscription.
const PAGE: u32 = 1_000;

const EXAMPLES: &str = "\
Each line describes one message: its position, subject, key, headers and payload. Binary data is written in
base64. Only retained messages can be exported, and exporting changes nothing.

Examples:
  quorate export orders --file orders.jsonl
  quorate export orders --offset 1000 >> orders.jsonl        continue an earlier export
  quorate export --subscription packing | jq .payload        its unsettled messages
  quorate import orders --file orders.jsonl --producer monday";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ExportArgs {
    /// Topic to export.
    #[arg(required_unless_present = "subscription")]
    topic: Option<String>,
    /// Export the unsettled messages of this subscription instead.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topic", "offset", "time"])]
    subscription: Option<String>,
    /// Start at this offset, or the next retained one.
    ///
    /// Requires --shard if the topic is spread over several shards.
    #[arg(long, value_name = "N", conflicts_with = "time")]
    offset: Option<u64>,
    /// Start at this time (RFC 3339, or milliseconds since 1970).
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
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

/// Where the lines are written. Buffered, unlike [`Output`], because an export can have millions of lines.
struct Destination {
    writer: BufWriter<Box<dyn AsyncWrite + Unpin>>,
    is_terminal: bool,
}

impl Destination {
    fn new(writer: impl AsyncWrite + Unpin + 'static, is_terminal: bool) -> Self {
        Self { writer: BufWriter::new(Box::new(writer)), is_terminal }
    }
}

/// What was exported.
#[derive(Default)]
struct Exported {
    messages: u64,
    /// One more than the last offset.
    next: Option<u64>,
}

pub(crate) async fn run(args: ExportArgs, output: Output) -> Result<(), Failure> {
    let client = connect(&args.client).await?;
    if args.file == Path::new("-") {
        let is_terminal = std::io::stdout().is_terminal();
        let exported = export(&args, &client, Destination::new(tokio::io::stdout(), is_terminal)).await?;
        output.note(text(&exported));
        return Ok(());
    }
    let file = OpenOptions::new().append(true).create(true).open(&args.file).await;
    let file = file.map_err(|source| Failure::Directory { path: args.file.clone(), source })?;
    let is_terminal = file.as_fd().is_terminal();
    let exported = export(&args, &client, Destination::new(file, is_terminal)).await?;
    output.result(text(&exported), &json!({ "messages": exported.messages, "next_offset": exported.next }))
}

fn text(exported: &Exported) -> String {
    match exported.next {
        Some(next) => format!("{} messages; the next offset is {next}", exported.messages),
        None => format!("{} messages", exported.messages),
    }
}

async fn export(args: &ExportArgs, client: &Client, mut out: Destination) -> Result<Exported, Failure> {
    let mut exported = Exported::default();
    match (&args.topic, &args.subscription) {
        (Some(topic), _) => of_topic(args, topic, client, &mut out, &mut exported).await?,
        (None, Some(name)) => of_subscription(args, name, client, &mut out, &mut exported).await?,
        (None, None) => return Err(Failure::Usage("name a topic or a subscription".to_owned())),
    }
    out.writer.flush().await.map_err(failed)?;
    Ok(exported)
}

async fn of_topic(
    args: &ExportArgs,
    topic: &str,
    client: &Client,
    out: &mut Destination,
    exported: &mut Exported,
) -> Result<(), Failure> {
    let from = match (args.offset, args.time) {
        (Some(offset), _) => ReadFrom::Offset(offset),
        (None, Some(time)) => ReadFrom::Time(time),
        (None, None) => ReadFrom::Oldest,
    };
    let options = ReadOptions { from, limit: args.limit, linearizable: true, key: None };
    let mut reader = client.read(topic, options);
    while let Some(stored) = reader.next().await {
        let stored = stored?;
        exported.next = Some(stored.offset + 1);
        put(topic, stored, out).await?;
        exported.messages += 1;
    }
    Ok(())
}

async fn of_subscription(
    args: &ExportArgs,
    name: &str,
    client: &Client,
    out: &mut Destination,
    exported: &mut Exported,
) -> Result<(), Failure> {
    let limit = args.limit.unwrap_or(u64::MAX);
    for (shard, client) in each_shard(client).await? {
        let mut position = Some(0);
        while let Some(from) = position.filter(|_| exported.messages < limit) {
            let options =
                PeekOptions { position: from, limit: PAGE, linearizable: true, ..Default::default() };
            let page = client.peek(name, options).await?;
            for peeked in page.messages {
                if exported.messages == limit {
                    break;
                }
                let stored = StoredMessage { shard: shard.unwrap_or_default(), ..peeked.stored };
                put(&peeked.topic, stored, out).await?;
                exported.messages += 1;
            }
            position = page.next_position;
        }
    }
    Ok(())
}

async fn put(topic: &str, stored: StoredMessage, out: &mut Destination) -> Result<(), Failure> {
    let StoredMessage { offset, shard, timestamp, message } = stored;
    let place = Place { topic: topic.to_owned(), shard, offset, time_ms: timestamp.get() };
    let mut line = line::encode(place, message).map_err(|e| failed(std::io::Error::other(e)))?;
    line.push(b'\n');
    if out.is_terminal {
        line = terminal::escape(&line).into_bytes();
    }
    out.writer.write_all(&line).await.map_err(failed)
}

fn failed(error: std::io::Error) -> Failure {
    if error.kind() == std::io::ErrorKind::BrokenPipe { Failure::ReaderGone } else { Failure::Output(error) }
}
