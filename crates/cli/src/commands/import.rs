//! `quorate import`

use super::backup::partial;
use crate::args::ClientArgs;
use crate::clients::connect;
use crate::failure::Failure;
use crate::input;
use crate::line::{self, LINE_BYTES_MAX};
use crate::output::Output;
use clap::Args;
use quorate_client::{
    Client, Confirmation, Message, Numbered, Producer, ProducerOptions, PublishError, Refusal, Shards,
};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufWriter};

/// Confirmations that are kept waiting while more lines are read. Far fewer than the answers that the cluster keeps of a producer: a
/// refusal is told again.
const WINDOW: usize = 1_000;
/// Bytes of their lines, which are kept until they are stored.
const WINDOW_BYTES: usize = 64 << 20;

const EXAMPLES: &str = "\
Reads lines in the format of `quorate export`, such as {\"subject\": \"a.b\", \"payload\": \"text\"}. The
fields are subject, key, headers (a list of name and value), payload, message_id, ttl_ms, deliver_at_ms,
delay_ms and priority. Use key_base64, value_base64 and payload_base64 for binary data. The position of an
exported message is ignored.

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
    let rest = rest_path(&args);
    if std::fs::canonicalize(&rest)
        .is_ok_and(|rest| std::fs::canonicalize(&args.file).is_ok_and(|f| f == rest))
    {
        let text = format!(
            "{} has what producer {} did not store, and would be replaced: import it as another producer",
            rest.display(),
            args.producer
        );
        return Err(Failure::Usage(text));
    }
    let mut input = input::open(&args.file).await?;
    let mut importer = Importer::begin(&args).await?;
    let spinner = output.spinner("importing");
    let mut number = 0;
    while let Some(line) = next_line(&mut input).await.map_err(|e| bad_line(&args, number + 1, e))? {
        number += 1;
        if line.trim_ascii().is_empty() {
            continue;
        }
        let message = line::decode(&line).map_err(|e| bad_line(&args, number, std::io::Error::other(e)))?;
        importer.send(&args.topic, number, (line, message)).await?;
        spinner.set_message(format!("{} stored", importer.stored));
    }
    importer.confirm_all().await?;
    spinner.finish_and_clear();
    let Importer { stored, known, rest, .. } = importer;
    if let Some(rest) = rest {
        return Err(rest.end(number).await);
    }
    let before = if known > 0 { format!(", {known} were stored before") } else { String::new() };
    let document = json!({ "topic": args.topic, "lines": number, "messages": stored, "known": known });
    output.result(format!("{stored} messages of {number} lines stored{before}"), &document)
}

/// Where lines go that are not stored.
fn rest_path(args: &ImportArgs) -> PathBuf {
    args.rest.clone().unwrap_or_else(|| format!("{}.rest.jsonl", args.producer).into())
}

fn bad_line(args: &ImportArgs, number: u64, source: std::io::Error) -> Failure {
    let name = if input::is_standard(&args.file) {
        "standard input".into()
    } else {
        args.file.display().to_string()
    };
    Failure::Input { path: format!("{name}, line {number}").into(), source }
}

/// The next line; `None` at the end.
async fn next_line(input: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let read = input.take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    if read == LINE_BYTES_MAX && line.last() != Some(&b'\n') {
        return Err(std::io::Error::other(format!("it is longer than {LINE_BYTES_MAX} bytes")));
    }
    Ok((read > 0).then_some(line))
}

/// Publishes lines, each on the shard where it belongs, under the number that it has there.
struct Importer {
    client: Client,
    /// Where the topic is; `None`: spread over all.
    home: Option<u32>,
    shards: Shards,
    name: String,
    options: ProducerOptions,
    /// By shard: its producer, and the number of the next line there.
    producers: BTreeMap<u32, (Producer, u64)>,
    waiting: VecDeque<Sent>,
    /// Of the lines that wait.
    waiting_bytes: usize,
    stored: u64,
    /// Lines that were stored before.
    known: u64,
    /// Since a line was refused.
    rest: Option<Rest>,
    rest_path: PathBuf,
}

/// A line on its way.
struct Sent {
    line: Vec<u8>,
    /// It had no number before this import began.
    is_new: bool,
    confirmation: Numbered<Confirmation>,
}

impl Importer {
    async fn begin(args: &ImportArgs) -> Result<Self, Failure> {
        let client = connect(&args.client).await?;
        let shards = client.shards().await?;
        let home = shards.home_of(&args.topic);
        let on_home = if shards.are_several() { client.on_shard(home) } else { client.clone() };
        let described = on_home.describe_topic(&args.topic).await?;
        let config = described.topic.and_then(|topic| topic.config).unwrap_or_default();
        let home = (!config.spread_by_key || !shards.are_several()).then_some(home);
        let (timeout, expiry) = (args.client.timeout, args.expiry);
        Ok(Self {
            client,
            home,
            shards,
            name: args.producer.clone(),
            options: ProducerOptions { timeout, expiry, ..ProducerOptions::default() },
            producers: BTreeMap::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            stored: 0,
            known: 0,
            rest: None,
            rest_path: rest_path(args),
        })
    }

    async fn send(
        &mut self,
        topic: &str,
        number: u64,
        (line, message): (Vec<u8>, Message),
    ) -> Result<(), Failure> {
        // Where a repeat has it as well.
        let anywhere = || u32::try_from(number % u64::from(self.shards.count())).unwrap_or_default();
        let shard = self.home.or_else(|| self.shards.of_key(&message.key)).unwrap_or_else(anywhere);
        if !self.producers.contains_key(&shard) {
            let client =
                if self.shards.are_several() { self.client.on_shard(shard) } else { self.client.clone() };
            let producer = client.producer(&self.name, self.options.clone()).await?;
            self.producers.insert(shard, (producer, 1));
        }
        let is_new = self.producers.get(&shard).is_some_and(|(p, next)| *next > p.last_sequence());
        if is_new {
            // Whether a line was refused, now or in the import that this one repeats, is known before another number is used: what
            // is behind it goes to the same file each time, and is not stored as well.
            if self.rest.is_some() || self.waiting.back().is_some_and(|last| !last.is_new) {
                self.confirm_all().await?;
            }
            if let Some(rest) = &mut self.rest {
                return rest.add(&line).await;
            }
        }
        if let Some((producer, next)) = self.producers.get_mut(&shard) {
            let confirmation = producer.send_at(*next, topic, [message]).await?;
            *next += 1;
            self.waiting_bytes += line.len();
            self.waiting.push_back(Sent { line, is_new, confirmation });
        }
        while self.waiting.len() > WINDOW || self.waiting_bytes > WINDOW_BYTES {
            self.confirm().await?;
        }
        Ok(())
    }

    async fn confirm_all(&mut self) -> Result<(), Failure> {
        while !self.waiting.is_empty() {
            self.confirm().await?;
        }
        Ok(())
    }

    async fn confirm(&mut self) -> Result<(), Failure> {
        let Some(Sent { line, is_new, confirmation }) = self.waiting.pop_front() else { return Ok(()) };
        self.waiting_bytes -= line.len();
        match confirmation.await {
            Ok(receipt) if is_new && !receipt.duplicate => self.stored += 1,
            Ok(_) | Err(PublishError::Duplicate) => self.known += 1,
            Err(PublishError::Refused(refusal)) if !refusal.reason.ends_session() => {
                let rest = match self.rest.take() {
                    Some(rest) => rest,
                    None => Rest::begin(self.rest_path.clone(), refusal).await?,
                };
                self.rest.insert(rest).add(&line).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// Lines that are not stored, in a file that appears when all of them are in it.
struct Rest {
    /// Of the first of them.
    refusal: Refusal,
    path: PathBuf,
    file: BufWriter<File>,
    lines: u64,
}

impl Rest {
    async fn begin(path: PathBuf, refusal: Refusal) -> Result<Self, Failure> {
        match File::create(partial(&path)).await {
            Ok(file) => Ok(Self { refusal, path, file: BufWriter::new(file), lines: 0 }),
            Err(error) => {
                let text = format!(
                    "{}; what is not stored cannot be written to {} ({error}): say --rest, and repeat the import",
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
        let written = self.file.write_all(&line).await;
        written.map_err(|source| Failure::Directory { path: self.path.clone(), source })
    }

    /// Says how the import ended.
    async fn end(self, lines: u64) -> Failure {
        let Self { refusal, path, file, lines: left } = self;
        if let Err(source) = put(file, &path).await {
            return Failure::Directory { path, source };
        }
        let text = format!(
            "{}; {left} of {lines} lines are not stored: they are in {}, to be imported as another producer",
            refusal.message,
            path.display()
        );
        Failure::Refused(Refusal::new(refusal.reason, text))
    }
}

async fn put(mut file: BufWriter<File>, path: &Path) -> std::io::Result<()> {
    file.flush().await?;
    file.get_ref().sync_all().await?;
    tokio::fs::rename(partial(path), path).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::BufReader;

    #[tokio::test]
    async fn lines_are_taken_one_by_one_and_none_is_too_long() {
        let mut input = BufReader::new(&b"one\ntwo"[..]);
        assert_eq!(next_line(&mut input).await.unwrap().as_deref(), Some(&b"one\n"[..]));
        assert_eq!(next_line(&mut input).await.unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(next_line(&mut input).await.unwrap(), None);
        let long = vec![b'x'; LINE_BYTES_MAX + 1];
        assert!(next_line(&mut BufReader::new(&long[..])).await.is_err());
    }
}
