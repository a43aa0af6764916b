//! `quorate import`: publishes JSON lines exactly once, even if the import is interrupted and repeated.
//!
//! The lines are published through a named producer, with consecutive sequence numbers on each shard. A repeated import
//! assigns the same numbers, so the cluster recognizes the lines that it has already stored. After a refusal, the lines
//! that were not stored are written to a *remainder file*.

use crate::clients::ClientArgs;
use crate::failure::Failure;
use crate::input;
use crate::json_line::{self, LINE_BYTES_MAX};
use crate::output::Output;
use crate::partial_file::{partial_path, sync_and_rename};
use clap::Args;
use quorate_client::{
    Client, Confirmation, Message, Producer, ProducerOptions, PublishError, Refusal, Sequenced, Shards,
};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufWriter};

/// Maximum number of unconfirmed lines. It is far below the number of results that the cluster stores for a producer
/// (the reply cache), so a repeated import receives the same refusals again.
const WINDOW_LINES: usize = 1_000;
/// Maximum total size of the unconfirmed lines, which stay in memory until they are confirmed.
const WINDOW_BYTES: usize = 64 << 20;

const EXAMPLES: &str = "\
Reads lines in the format of `quorate export`, such as {\"subject\": \"a.b\", \"payload\": \"text\"}. The
fields are subject, key, headers (a list of name and value), payload, message_id, ttl_ms, deliver_at_ms,
delay_ms, priority and amqp_properties_base64. Use key_base64, value_base64 and payload_base64 for binary
data. The position of an exported message is ignored.

To continue an interrupted import, repeat it with the same lines and the same --producer. Each line is
stored once. Use another producer for other lines.

If a line is refused, for example with BACKLOG_FULL, the import stops and writes the lines that were not
stored to a file. Fix the cause, then import that file with another producer.

Examples:
  quorate import orders --file orders.jsonl --producer monday
  quorate export orders --nodes old:7411 | quorate import orders --nodes new:7411 --producer move";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ImportArgs {
    /// Topic to publish to.
    topic: String,
    /// Producer name; reuse it only to repeat the same import.
    #[arg(long, value_name = "NAME")]
    producer: String,
    /// How long a repeated import is recognized.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = humantime::parse_duration)]
    expiry: Duration,
    /// Input file, or `-` for standard input.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    /// File for the remaining lines if one is refused [default: PRODUCER.rest.jsonl].
    #[arg(long, value_name = "PATH")]
    rest: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: ImportArgs, output: Output) -> Result<(), Failure> {
    let remainder = remainder_path(&args);
    if std::fs::canonicalize(&remainder)
        .is_ok_and(|remainder| std::fs::canonicalize(&args.file).is_ok_and(|f| f == remainder))
    {
        let text = format!(
            "{} contains the lines that producer {} did not store, and this import would overwrite it: use another --producer",
            remainder.display(),
            args.producer
        );
        return Err(Failure::Usage(text));
    }
    let mut input = input::open(&args.file).await?;
    let mut importer = Importer::connect(&args).await?;
    let spinner = output.spinner("importing");
    let mut line_number = 0;
    while let Some(line) = next_line(&mut input).await.map_err(|e| bad_line(&args, line_number + 1, e))? {
        line_number += 1;
        if line.trim_ascii().is_empty() {
            continue;
        }
        let message =
            json_line::decode(&line).map_err(|e| bad_line(&args, line_number, std::io::Error::other(e)))?;
        importer.send(line_number, line, message).await?;
        spinner.set_message(format!("{} stored", importer.stored));
    }
    importer.confirm_all().await?;
    spinner.finish_and_clear();
    let Importer { stored, duplicates, remainder, .. } = importer;
    if let Some(remainder) = remainder {
        return Err(remainder.finish(line_number).await);
    }
    let suffix = if duplicates > 0 { format!("; {duplicates} were already stored") } else { String::new() };
    let document =
        json!({ "topic": args.topic, "lines": line_number, "messages": stored, "duplicates": duplicates });
    output.result(format!("imported {stored} messages from {line_number} lines{suffix}"), &document)
}

/// Returns the path of the remainder file.
fn remainder_path(args: &ImportArgs) -> PathBuf {
    args.rest.clone().unwrap_or_else(|| format!("{}.rest.jsonl", args.producer).into())
}

fn bad_line(args: &ImportArgs, line_number: u64, source: std::io::Error) -> Failure {
    let name =
        if input::is_stdin(&args.file) { "standard input".into() } else { args.file.display().to_string() };
    Failure::Input { path: format!("{name}, line {line_number}").into(), source }
}

/// Reads the next line, or returns `None` at the end of the input.
async fn next_line(input: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let bytes_read = input.take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    if bytes_read == LINE_BYTES_MAX && line.last() != Some(&b'\n') {
        return Err(std::io::Error::other(format!("the line is longer than {LINE_BYTES_MAX} bytes")));
    }
    Ok((bytes_read > 0).then_some(line))
}

/// Publishes each line to its shard, with the next sequence number of that shard.
struct Importer<'a> {
    args: &'a ImportArgs,
    client: Client,
    /// The shard of the topic, or `None` if the topic is spread over all shards.
    home_shard: Option<u32>,
    shards: Shards,
    /// The producer of each shard, and the sequence number of the next line on that shard.
    producers: BTreeMap<u32, (Producer, u64)>,
    unconfirmed: VecDeque<PendingLine>,
    /// Total size of the lines in `unconfirmed`.
    unconfirmed_bytes: usize,
    stored: u64,
    /// Number of lines that were already stored.
    duplicates: u64,
    /// The remainder file, which is created at the first refusal.
    remainder: Option<RemainderFile>,
}

/// A line that was sent and is not confirmed yet.
struct PendingLine {
    line: Vec<u8>,
    /// True if no earlier import has used the line's sequence number.
    is_new: bool,
    confirmation: Sequenced<Confirmation>,
}

impl<'a> Importer<'a> {
    async fn connect(args: &'a ImportArgs) -> Result<Self, Failure> {
        let client = args.client.connect().await?;
        let shards = client.shards().await?;
        let home_shard = shards.home_shard(&args.topic);
        let home_client = if shards.is_sharded() { client.on_shard(home_shard) } else { client.clone() };
        let description = home_client.describe_topic(&args.topic).await?;
        let config = description.topic.and_then(|topic| topic.config).unwrap_or_default();
        let home_shard = (!config.spread_by_key || !shards.is_sharded()).then_some(home_shard);
        Ok(Self {
            args,
            client,
            home_shard,
            shards,
            producers: BTreeMap::new(),
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            stored: 0,
            duplicates: 0,
            remainder: None,
        })
    }

    async fn send(&mut self, line_number: u64, line: Vec<u8>, message: Message) -> Result<(), Failure> {
        // In a spread topic, a message without a key is placed by its line number, so that a repeated import chooses
        // the same shard.
        let by_line_number =
            || u32::try_from(line_number % u64::from(self.shards.count())).unwrap_or_default();
        let shard = self
            .home_shard
            .or_else(|| self.shards.shard_for_key(&message.key))
            .unwrap_or_else(by_line_number);
        if !self.producers.contains_key(&shard) {
            let client =
                if self.shards.is_sharded() { self.client.on_shard(shard) } else { self.client.clone() };
            let (timeout, expiry) = (self.args.client.timeout, self.args.expiry);
            let options = ProducerOptions { timeout, expiry, ..ProducerOptions::default() };
            self.producers.insert(shard, (client.producer(&self.args.producer, options).await?, 1));
        }
        let is_new = self.producers.get(&shard).is_some_and(|(p, next)| *next > p.last_sequence());
        if is_new {
            // Before using a new sequence number, wait for the results of the lines that repeat an earlier import. Once
            // a refusal is known, every line with a new number goes to the remainder file. Otherwise a repeated import
            // would store lines that the earlier one has put into its remainder file.
            if self.remainder.is_some() || self.unconfirmed.back().is_some_and(|last| !last.is_new) {
                self.confirm_all().await?;
            }
            if let Some(remainder) = &mut self.remainder {
                return remainder.add(&line).await;
            }
        }
        if let Some((producer, next)) = self.producers.get_mut(&shard) {
            let confirmation = producer.send_at(*next, &self.args.topic, [message]).await?;
            *next += 1;
            self.unconfirmed_bytes += line.len();
            self.unconfirmed.push_back(PendingLine { line, is_new, confirmation });
        }
        while self.unconfirmed.len() > WINDOW_LINES || self.unconfirmed_bytes > WINDOW_BYTES {
            self.confirm_oldest().await?;
        }
        Ok(())
    }

    async fn confirm_all(&mut self) -> Result<(), Failure> {
        while !self.unconfirmed.is_empty() {
            self.confirm_oldest().await?;
        }
        Ok(())
    }

    async fn confirm_oldest(&mut self) -> Result<(), Failure> {
        let Some(PendingLine { line, is_new, confirmation }) = self.unconfirmed.pop_front() else {
            return Ok(());
        };
        self.unconfirmed_bytes -= line.len();
        match confirmation.await {
            Ok(receipt) if is_new && !receipt.duplicate => self.stored += 1,
            Ok(_) | Err(PublishError::Duplicate) => self.duplicates += 1,
            Err(PublishError::Refused(refusal)) if !refusal.reason.ends_session() => {
                let remainder = match self.remainder.take() {
                    Some(remainder) => remainder,
                    None => RemainderFile::create(remainder_path(self.args), refusal).await?,
                };
                self.remainder.insert(remainder).add(&line).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// The remainder file: the lines that were not stored. It gets its final name only when it is complete.
struct RemainderFile {
    /// The refusal of the first line in the file.
    refusal: Refusal,
    path: PathBuf,
    file: BufWriter<File>,
    lines: u64,
}

impl RemainderFile {
    async fn create(path: PathBuf, refusal: Refusal) -> Result<Self, Failure> {
        match File::create(partial_path(&path)).await {
            Ok(file) => Ok(Self { refusal, path, file: BufWriter::new(file), lines: 0 }),
            Err(error) => {
                let text = format!(
                    "{}; cannot write the remaining lines to {} ({error}): repeat the import with --rest PATH",
                    refusal.message,
                    path.display()
                );
                Err(Failure::Refused(Refusal::new(refusal.reason, text)))
            }
        }
    }

    async fn add(&mut self, line: &[u8]) -> Result<(), Failure> {
        self.lines += 1;
        let line = [line.trim_ascii_end(), b"\n"].concat();
        self.file.write_all(&line).await.map_err(Failure::cannot_use(&self.path))
    }

    /// Completes the file and returns the error to report. `lines` is the number of lines in the input.
    async fn finish(self, lines: u64) -> Failure {
        let Self { refusal, path, file, lines: remaining } = self;
        if let Err(source) = sync_and_rename(file, &path).await {
            return Failure::Directory { path, source };
        }
        let text = format!(
            "{}; {remaining} of {lines} lines were not stored and are in {}: import that file with another --producer",
            refusal.message,
            path.display()
        );
        Failure::Refused(Refusal::new(refusal.reason, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::BufReader;

    #[tokio::test]
    async fn lines_are_split_and_overlong_lines_are_rejected() {
        let mut input = BufReader::new(&b"one\ntwo"[..]);
        assert_eq!(next_line(&mut input).await.unwrap().as_deref(), Some(&b"one\n"[..]));
        assert_eq!(next_line(&mut input).await.unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(next_line(&mut input).await.unwrap(), None);
        let long = vec![b'x'; LINE_BYTES_MAX + 1];
        assert!(next_line(&mut BufReader::new(&long[..])).await.is_err());
    }
}
