//! `quorate publish`: publishes one message, or one message per line of a file or of standard input.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::line_ranges::LineRanges;
use crate::output::suggest::closest;
use crate::output::{Output, counted};
use crate::process::input::{self, Text};
use crate::process::runtime::Work;
use bytes::Bytes;
use clap::Args;
use futures::future::Either;
use quorate_client::syntax::Metadata;
use quorate_client::{
    Client, Destination, Message, OsEntropy, Producer, ProducerOptions, PublishError, Publisher,
    PublisherOptions, Reason, Receipt, Refusal, TraceParent, syntax,
};
use quorate_topology::Routing;
use quorate_types::{Entropy, Millis};
use serde::Serialize;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncBufReadExt;

/// Reading lines pauses while more than this many messages are unconfirmed.
const WINDOW_MESSAGES: usize = 1_000;

const EXAMPLES: &str = "\
Returns when a majority of nodes has the message on disk.

Examples:
  quorate publish orders 'a book' --routing-key 7.paid
  quorate publish orders --file order.json --key customer-7 --header content-type=application/json
  quorate publish --queue emails '{}' --property content_type=application/json --header retries:=3
  seq 1000 | quorate publish numbers                each line is a message
  quorate publish numbers --file numbers.txt --lines
  quorate publish payments '100' --message-id invoice-7     stored once if the topic has --deduplication-window
  quorate publish reminders 'call back' --delay 1h          `quorate topic cancel` cancels it
  quorate publish numbers --file numbers.txt --lines --producer ingest --sequence 1

The last example stores each line once, even if the command is killed and run again: line 1 has sequence
number 1 of the producer `ingest`, and each number is stored once. If a line is refused, fix the cause and repeat
the command. If two commands use the same producer, the earlier one fails with PRODUCER_FENCED.";

/// The arguments of `quorate publish`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct PublishArgs {
    /// Topic to publish to; with --queue, a queue.
    topic: String,
    /// Message content [default: one message per line of standard input].
    #[arg(conflicts_with = "file")]
    message: Option<String>,
    /// Publish directly to a queue, through the default exchange.
    #[arg(long = "queue", conflicts_with = "routing_key")]
    is_queue: bool,
    /// Publish the content of this file as one message.
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Publish each line of the file as a message.
    ///
    /// A line ends with LF or CRLF. A byte order mark is removed, and UTF-16 with a mark is converted to UTF-8.
    #[arg(long, requires = "file")]
    lines: bool,
    /// Routing key: words separated by dots.
    #[arg(long, short = 's', value_name = "KEY", default_value = "")]
    routing_key: String,
    /// Message key, used for ordering and compaction.
    ///
    /// Messages with the same key stay in order in key-ordered queues, and replace each other in compacted
    /// topics.
    #[arg(long, short, default_value = "")]
    key: String,
    /// Header as NAME=TEXT or NAME:=JSON; may be repeated.
    ///
    /// With `:=`, AMQP consumers receive a number, a boolean, an array or a table.
    #[arg(long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// AMQP property as NAME=VALUE; may be repeated.
    ///
    /// The names are content_type, content_encoding, correlation_id, reply_to, expiration, message_id, type, user_id,
    /// app_id, cluster_id, delivery_mode, priority and timestamp.
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Id for detecting duplicates; only for a single message.
    ///
    /// A topic with --deduplication-window stores a message with the same id only once.
    #[arg(long, value_name = "ID", default_value = "")]
    message_id: String,
    /// Expire the message if it waits longer than this.
    #[arg(long, value_name = "DURATION", value_parser = quorate_client::syntax::parse_duration)]
    ttl: Option<Duration>,
    /// Delay delivery by this long.
    #[arg(long, value_name = "DURATION", value_parser = quorate_client::syntax::parse_duration)]
    delay: Option<Duration>,
    /// Deliver at this time (RFC 3339, or milliseconds since 1970).
    #[arg(long, value_name = "TIME", value_parser = syntax::parse_time)]
    deliver_at: Option<Millis>,
    /// Priority from 0 to 255; higher priorities are delivered first.
    ///
    /// Applies only to queues that were created with --max-priority.
    #[arg(long, value_name = "N", default_value_t = 0)]
    priority: u8,
    /// Publish as this producer, which stores each sequence number once.
    #[arg(long, value_name = "NAME")]
    producer: Option<String>,
    /// Sequence number of the first message [default: the producer's next number].
    #[arg(long, value_name = "N", requires = "producer", value_parser = clap::value_parser!(u64).range(1..))]
    sequence: Option<u64>,
    /// How long the cluster remembers an idle producer.
    #[arg(long, value_name = "DURATION", requires = "producer", default_value = "7d",
          value_parser = quorate_client::syntax::parse_duration)]
    expiry: Duration,
    /// Fail with UNROUTABLE if no queue would receive the message.
    #[arg(long)]
    mandatory: bool,
    /// Start a trace for each message.
    ///
    /// Nodes that run with --trace-collector report the trace.
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Starts a trace that is marked as sampled, because the user asked for it explicitly.
fn begin_trace() -> TraceParent {
    let entropy = OsEntropy;
    TraceParent::new_root([entropy.next_u64(), entropy.next_u64()], entropy.next_u64(), true)
}

/// Runs the command.
pub(crate) fn run(args: PublishArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: PublishArgs, output: Output) -> Result<(), Failure> {
    // Wrong usage is reported even if no node is reachable.
    args.message(Bytes::new())?;

    let client = args.client.connect().await?;
    client.check_destination(&args.destination()).await?;

    match (&args.message, &args.file) {
        (Some(text), _) => publish_one(&args, &client, text.clone().into(), output).await,
        (None, Some(path)) if args.lines => {
            publish_lines(&args, &client, input::open_text(path).await?, path, output).await
        }
        (None, Some(path)) => {
            let content = tokio::fs::read(path).await.map_err(Failure::cannot_read(path))?;
            publish_one(&args, &client, content.into(), output).await
        }
        (None, None) => {
            let lines = input::open_text(Path::new("-")).await?;
            publish_lines(&args, &client, lines, Path::new("standard input"), output).await
        }
    }
}

impl PublishArgs {
    fn destination(&self) -> Destination {
        let name = self.topic.clone();
        if self.is_queue { Destination::Queue(name) } else { Destination::Topic(name) }
    }

    fn message(&self, payload: Bytes) -> Result<Message, Failure> {
        let message = Message::new(payload)
            .routing_key(self.routing_key.clone())
            .key(self.key.clone())
            .message_id(self.message_id.clone())
            .ttl(self.ttl.unwrap_or_default())
            .delay(self.delay.unwrap_or_default())
            .deliver_at(self.deliver_at.unwrap_or_default())
            .priority(self.priority);
        let message = if self.trace { message.trace(begin_trace()) } else { message };

        let metadata = Metadata { headers: self.headers.clone(), properties: self.properties.clone() };
        metadata.apply(self.destination().address(message)).map_err(Failure::Usage)
    }

    async fn publisher(&self, client: &Client) -> Result<Sender, Failure> {
        let timeout = self.client.timeout;
        let mandatory = self.mandatory || self.is_queue;

        let Some(name) = &self.producer else {
            let options = PublisherOptions { timeout, mandatory, ..PublisherOptions::default() };
            return Ok(Sender::Anonymous(client.publisher(options)));
        };
        let options =
            ProducerOptions { timeout, expiry: self.expiry, mandatory, ..ProducerOptions::default() };
        let producer = client.producer(name, options).await?;
        let next = self.sequence.unwrap_or(producer.last_sequence() + 1);
        Ok(Sender::Producer(producer, next))
    }
}

/// The publisher to use, depending on `--producer`.
enum Sender {
    Anonymous(Publisher),
    /// A named producer, and the sequence number of the next message.
    Producer(Producer, u64),
}

/// The sequence number (for a producer) and the receipt of a confirmed message.
///
/// The receipt is `None` for a duplicate whose original result the cluster no longer stores.
type Confirmed = (Option<u64>, Option<Receipt>);

impl Sender {
    /// Sends a message, and returns a future that waits for its confirmation.
    async fn send(
        &mut self,
        topic: &str,
        message: Message,
    ) -> Result<impl Future<Output = Result<Confirmed, PublishError>> + use<>, Failure> {
        Ok(match self {
            Self::Anonymous(publisher) => {
                let sent = publisher.send(topic, message).await?;
                Either::Left(async move { sent.await.map(|receipt| (None, Some(receipt))) })
            }
            Self::Producer(producer, next) => {
                let sent = producer.send_at(*next, topic, [message]).await?;
                *next += 1;
                let sequence = Some(sent.sequence());
                Either::Right(async move {
                    match sent.await {
                        Err(PublishError::Duplicate) => Ok((sequence, None)),
                        result => result.map(|receipt| (sequence, Some(receipt))),
                    }
                })
            }
        })
    }
}

/// The result of publishing one message.
#[derive(Serialize)]
struct Published<'a> {
    topic: &'a str,
    sequence: Option<u64>,
    /// `stored`, `duplicate` or `discarded`.
    outcome: &'static str,
    receipt: Option<Receipt>,
}

async fn publish_one(
    args: &PublishArgs,
    client: &Client,
    payload: Bytes,
    output: Output,
) -> Result<(), Failure> {
    let destination = args.destination();
    let topic = destination.topic();
    let sent = args.publisher(client).await?.send(topic, args.message(payload)?).await?;
    let (sequence, receipt) = sent.await?;
    let Some(receipt) = receipt else {
        let text = "duplicate: this sequence number was already published; the message was not stored again";
        return output.result(text, &Published { topic, sequence, outcome: "duplicate", receipt: None });
    };
    let (offset, location) = (receipt.offset, format!("{topic}@{}", receipt.offset));
    let (outcome, text) = if receipt.duplicate {
        ("duplicate", format!("duplicate: already stored at {location}; the message was not stored again"))
    } else if receipt.discarded > 0 {
        let reason = format!("no queue matched, and topic {topic} has no retention");
        ("discarded", format!("discarded: {reason} (offset {offset})"))
    } else if receipt.routed == 0 {
        ("stored", format!("stored at {location}, {}", describe_unrouted(client, &destination).await))
    } else {
        ("stored", format!("stored at {location}, routed to {}", counted(receipt.routed, "queue")))
    };
    output.result(text, &Published { topic, sequence, outcome, receipt: Some(receipt) })?;
    if receipt.discarded > 0 {
        suggest_similar_topic(client, topic, output).await;
        return Err(not_stored("the message was", topic));
    }
    Ok(())
}

/// Says what became of a stored message that reached no queue directly. A receipt does not count forwarded messages.
async fn describe_unrouted(client: &Client, destination: &Destination) -> String {
    if let Destination::Queue(name) = destination
        && client.find_stream(name).await.is_some()
    {
        return format!("appended to the stream {name}");
    }

    let topic = client.find_topic(destination.topic()).await.ok().flatten().unwrap_or_default();
    let config = topic.config();
    let is_kept_here = config.has_retention() || config.compacted;

    let has_other_ways =
        topic.bound_topics > 0 || config.alternate_topic.is_some() || config.routing == Routing::Name;
    match (has_other_ways, is_kept_here) {
        (true, false) => "forwarded to another topic",
        (true, true) => "no queue of this topic matched",
        (false, _) => "no queue matched",
    }
    .to_owned()
}

/// The error for messages that their topic has discarded. `which` names them, with a verb.
pub(crate) fn not_stored(which: &str, topic: &str) -> Failure {
    let text = format!("{which} not stored, because no queue matched and topic {topic} has no retention");
    Failure::Refused(Refusal::new(Reason::Unroutable, text))
}

/// Suggests a queue or a similar topic after a message was discarded. With `auto_create_topics`, a mistyped name creates a topic
/// without queues instead of failing.
async fn suggest_similar_topic(client: &Client, topic: &str, output: Output) {
    if client.describe_queue(topic).await.is_ok() {
        return output.note(format!("{topic} is also a queue: to publish to that queue, add --queue"));
    }

    let Ok(topics) = client.topics().await else { return };
    let others: Vec<String> =
        topics.into_iter().map(|other| other.name).filter(|name| name != topic).collect();
    if let Some(similar) = closest(topic, &others) {
        output.note(format!("did you mean `{similar}`?"));
    }
}

async fn publish_lines(
    args: &PublishArgs,
    client: &Client,
    mut lines: Text,
    source: &Path,
    output: Output,
) -> Result<(), Failure> {
    let destination = args.destination();
    let mut publisher = args.publisher(client).await?;
    let spinner = output.spinner("publishing");
    let mut unconfirmed = VecDeque::new();
    let mut totals = Totals { topic: destination.topic(), ..Totals::default() };

    while totals.error.is_none()
        && let Some(line) = next_line(&mut lines).await.map_err(Failure::cannot_read(source))?
    {
        // `--message-id` allows only one line, so look for a second line before sending the first.
        if !args.message_id.is_empty()
            && next_line(&mut lines).await.map_err(Failure::cannot_read(source))?.is_some()
        {
            let text = "--message-id applies to a single message, but the input has several lines: publish each line separately";
            return Err(Failure::Usage(text.to_owned()));
        }
        match publisher.send(destination.topic(), args.message(line.into())?).await {
            Ok(confirmation) => unconfirmed.push_back(confirmation),
            Err(error) => totals.error = Some(error),
        }

        if unconfirmed.len() > WINDOW_MESSAGES
            && let Some(oldest) = unconfirmed.pop_front()
        {
            totals.add(oldest.await);
            spinner.set_message(format!("{} confirmed", totals.stored));
        }
    }

    // Also after an error, so that the output covers every line that was sent.
    for confirmation in unconfirmed {
        totals.add(confirmation.await);
    }
    spinner.finish_and_clear();
    totals.finish(output)
}

/// Returns the bytes of the next line without its end, which is LF or CRLF.
async fn next_line(lines: &mut Text) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    if lines.read_until(b'\n', &mut line).await? == 0 {
        return Ok(None);
    }

    if line.pop_if(|byte| *byte == b'\n').is_some() {
        line.pop_if(|byte| *byte == b'\r');
    }
    Ok(Some(line))
}

/// The outcomes of the lines that have been confirmed. Also serialized as the JSON output.
#[derive(Default, Serialize)]
struct Totals<'a> {
    topic: &'a str,
    #[serde(rename = "messages")]
    stored: u64,
    duplicates: u64,
    discarded: u64,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
    last_sequence: Option<u64>,
    /// Number of lines that have a result.
    #[serde(skip)]
    lines: u64,
    /// The lines that are stored, by this command or an earlier one.
    #[serde(skip)]
    stored_lines: LineRanges,
    #[serde(skip)]
    error: Option<Failure>,
}

impl Totals<'_> {
    fn add(&mut self, result: Result<Confirmed, PublishError>) {
        self.lines += 1;
        let (sequence, receipt) = match result {
            Ok(confirmed) => confirmed,
            Err(error) => {
                self.error.get_or_insert(error.into());
                return;
            }
        };

        if receipt.as_ref().is_none_or(|receipt| receipt.duplicate || receipt.discarded == 0) {
            self.stored_lines.add(self.lines);
        }
        self.last_sequence = sequence;
        match receipt {
            None => self.duplicates += 1,
            Some(receipt) if !receipt.duplicate && receipt.discarded > 0 => self.discarded += 1,
            Some(receipt) => {
                self.duplicates += u64::from(receipt.duplicate);
                self.stored += u64::from(!receipt.duplicate);
                self.first_offset.get_or_insert(receipt.offset);
                self.last_offset = Some(receipt.offset);
            }
        }
    }

    /// Prints the totals, and fails unless every line is stored.
    fn finish(mut self, output: Output) -> Result<(), Failure> {
        let error = self.error.take();
        if error.is_none() {
            self.print(output)?;
        }

        let discarded = (self.discarded > 0)
            .then(|| not_stored(&format!("{} were", counted(self.discarded, "line")), self.topic));
        let Some(error) = error.or(discarded) else { return Ok(()) };
        output.note(format!("stored lines: {}", self.stored_lines));
        Err(error)
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        let Self { topic, stored, duplicates, discarded, first_offset, last_offset, .. } = *self;
        let mut text = match (first_offset, last_offset) {
            (Some(first_offset), Some(last_offset)) if stored > 0 => {
                format!("{stored} messages stored, {topic}@{first_offset} to {topic}@{last_offset}")
            }
            _ if duplicates > 0 => "no new messages".to_owned(),
            _ if discarded > 0 => "no messages stored".to_owned(),
            _ => "nothing to publish".to_owned(),
        };
        if duplicates > 0 {
            text += &format!("; {duplicates} already published and not stored again");
        }
        if discarded > 0 {
            text += &format!("; {discarded} discarded: no queue matched, and the topic has no retention");
        }
        output.result(text, self)
    }
}
