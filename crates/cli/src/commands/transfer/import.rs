//! `quorate import`: publishes JSON lines exactly once, even if the import is interrupted and repeated.
//!
//! The lines are published through a named producer, with consecutive sequence numbers. A repeated import
//! assigns the same numbers, so the cluster recognizes the lines that it has already stored. A refused line keeps its
//! number, so a repeated import continues with that line.

use crate::commands::messages::publish::not_stored;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::json_line::{self, LINE_BYTES_MAX};
use crate::output::line_ranges::LineRanges;
use crate::process::input;
use crate::process::runtime::Work;
use clap::Args;
use quorate_client::{Client, Confirmation, Message, Producer, ProducerOptions, PublishError, Sequenced};
use serde::Serialize;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Maximum number of unconfirmed lines. It is far below the number of results that the cluster stores for a producer
/// (the reply cache), so a repeated import notices the same discarded lines again.
const WINDOW_LINES: usize = 1_000;
/// Maximum total size of the unconfirmed lines, which stay in memory until they are confirmed.
const WINDOW_BYTES: usize = 64 << 20;

const EXAMPLES: &str = "\
Reads lines in the format of `quorate export`, such as {\"routing_key\": \"a.b\", \"payload\": \"text\"}. The
fields are routing_key, key, headers (a list of name and value), payload, message_id, ttl_ms, deliver_at_ms,
delay_ms, priority and amqp_properties_base64. Use key_base64, value_base64 and payload_base64 for binary
data. The position of an exported message is ignored.

To continue an interrupted import, repeat it with the same lines and the same --producer. Each line is
stored once. Use another producer for other lines.

If a line is refused, for example with BACKLOG_FULL, the import stops and lists the lines that are stored.
Fix the cause, then repeat the import. A message keeps the delivery time and expiry of its original.

Examples:
  quorate import orders --file orders.jsonl --producer monday
  quorate export orders --nodes old:7411 | quorate import orders --nodes new:7411 --producer move";

/// The arguments of `quorate import`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ImportArgs {
    /// Topic to publish to.
    topic: String,
    /// Producer name; reuse it only to repeat the same import.
    #[arg(long, value_name = "NAME")]
    producer: String,
    /// How long a repeated import is recognized.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = quorate_client::syntax::parse_duration)]
    expiry: Duration,
    /// Input file, or `-` for standard input.
    #[arg(long, short, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Serialize)]
struct Imported {
    lines: u64,
    messages: u64,
    duplicates: u64,
}

/// Runs the command.
pub(crate) fn run(args: ImportArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ImportArgs, output: Output) -> Result<(), Failure> {
    let mut input = input::open_text(&args.file).await?;
    let mut importer = Importer::connect(&args).await?;

    let sent = importer.send_all(&mut input, output).await;
    // Also after an error, so that the output covers every line that was sent.
    let confirmed = importer.confirm_all().await;
    let lines = sent.and_then(|lines| confirmed.map(|()| lines));
    let lines = lines.inspect_err(|_| output.note(format!("stored lines: {}", importer.stored_lines)))?;

    let Importer { stored, duplicates, .. } = importer;
    let suffix = if duplicates > 0 { format!("; {duplicates} were already stored") } else { String::new() };
    let document = Imported { lines, messages: stored, duplicates };
    output.result(format!("imported {stored} messages from {lines} lines{suffix}"), &document)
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

/// Publishes each line with the next sequence number.
struct Importer<'a> {
    args: &'a ImportArgs,
    client: Client,
    /// Opened for the first message, so that an import without messages fences no other import.
    producer: Option<Producer>,
    next_sequence: u64,
    unconfirmed: VecDeque<PendingLine>,
    /// Total size of the lines in `unconfirmed`.
    unconfirmed_bytes: usize,
    stored: u64,
    /// Number of lines that were already stored.
    duplicates: u64,
    stored_lines: LineRanges,
}

/// A line that was sent and is not confirmed yet.
struct PendingLine {
    number: u64,
    bytes: usize,
    /// True if no earlier import has used the line's sequence number.
    is_new: bool,
    confirmation: Sequenced<Confirmation>,
}

impl<'a> Importer<'a> {
    async fn connect(args: &'a ImportArgs) -> Result<Self, Failure> {
        let client = args.client.connect().await?;
        client.describe_topic(&args.topic).await?;

        Ok(Self {
            args,
            client,
            producer: None,
            next_sequence: 1,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            stored: 0,
            duplicates: 0,
            stored_lines: LineRanges::default(),
        })
    }

    /// Sends all lines, and returns their number.
    async fn send_all(
        &mut self,
        input: &mut (impl AsyncBufRead + Unpin),
        output: Output,
    ) -> Result<u64, Failure> {
        let spinner = output.spinner("importing");
        let mut number = 0;
        while let Some(line) = next_line(input).await.map_err(|e| bad_line(self.args, number + 1, e))? {
            number += 1;
            if line.trim_ascii().is_empty() {
                continue;
            }

            let message = json_line::decode(&line)
                .map_err(|e| bad_line(self.args, number, std::io::Error::other(e)))?;
            self.send(number, line.len(), message).await?;
            spinner.set_message(format!("{} stored", self.stored));
        }
        spinner.finish_and_clear();
        Ok(number)
    }

    async fn send(&mut self, line_number: u64, bytes: usize, message: Message) -> Result<(), Failure> {
        let producer = match &mut self.producer {
            Some(producer) => producer,
            none => {
                let options = ProducerOptions {
                    timeout: self.args.client.timeout,
                    expiry: self.args.expiry,
                    ..ProducerOptions::default()
                };
                none.insert(self.client.producer(&self.args.producer, options).await?)
            }
        };

        let is_new = self.next_sequence > producer.last_sequence();
        let confirmation = producer.send_at(self.next_sequence, &self.args.topic, [message]).await?;
        self.next_sequence += 1;
        self.unconfirmed_bytes += bytes;
        self.unconfirmed.push_back(PendingLine { number: line_number, bytes, is_new, confirmation });

        while self.unconfirmed.len() > WINDOW_LINES || self.unconfirmed_bytes > WINDOW_BYTES {
            self.confirm_oldest().await?;
        }
        Ok(())
    }

    /// Waits for the results of all lines that were sent, and returns the first error.
    async fn confirm_all(&mut self) -> Result<(), Failure> {
        let mut result = Ok(());
        while !self.unconfirmed.is_empty() {
            result = result.and(self.confirm_oldest().await);
        }
        result
    }

    async fn confirm_oldest(&mut self) -> Result<(), Failure> {
        let Some(PendingLine { number, bytes, is_new, confirmation }) = self.unconfirmed.pop_front() else {
            return Ok(());
        };
        self.unconfirmed_bytes -= bytes;

        match confirmation.await {
            Ok(receipt) if receipt.discarded > 0 => {
                return Err(not_stored(&format!("line {number} was"), &self.args.topic));
            }
            Ok(receipt) if is_new && !receipt.duplicate => self.stored += 1,
            Ok(_) | Err(PublishError::Duplicate) => self.duplicates += 1,
            Err(error) => return Err(error.into()),
        }
        self.stored_lines.add(number);
        Ok(())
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
