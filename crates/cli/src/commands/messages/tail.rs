//! `quorate tail`: prints the messages that enter a topic, with the queues that take them.

use super::inspect::print_amqp_lines;
use crate::commands::time::format_millis;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{MessageDocument, readable_payload};
use crate::output::terminal::escape_line;
use crate::process::signals::Signals;
use clap::Args;
use quorate_client::syntax::{format_routing_key, parse_key_filter};
use quorate_client::trace::{format_cause, format_queue};
use quorate_client::{Client, Message, Tail, TailEvent, TailedMessage, v1};
use quorate_types::Reason;
use serde::Serialize;

const EXAMPLES: &str = "\
A tail needs no queue and changes nothing. It shows unrouted messages too. If it cannot keep up,
it skips messages and says how many.

Examples:
  quorate tail orders
  quorate tail orders 'order.*'
  quorate tail amq.topic 'sensors/+/temperature'      messages of MQTT clients
  quorate tail amq.default invoices                   messages for one queue (administrators only)
  quorate tail orders --count 10 --output json";

/// The arguments of `quorate tail`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TailArgs {
    /// Topic (exchange) or stream to watch.
    topic: String,
    /// Only routing keys that match this pattern.
    ///
    /// `*` stands for one word and `#` for any number, whatever the type of the exchange. For amq.topic, a text with `/` or `+` is
    /// an MQTT topic filter.
    filter: Option<String>,
    /// Exit after N messages.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Serialize)]
struct TailedDocument<'a> {
    #[serde(flatten)]
    message: MessageDocument<'a>,
    routes: &'a [v1::TailRoute],
    omitted_routes: u64,
}

#[derive(Serialize)]
struct SkippedDocument {
    skipped: u64,
}

pub(crate) async fn run(args: TailArgs, output: Output) -> Result<(), Failure> {
    let signals = Signals::catch()?;

    signals.cancel_on_signal(follow(&args, &signals, output)).await.unwrap_or(Ok(()))
}

async fn follow(args: &TailArgs, signals: &Signals, output: Output) -> Result<(), Failure> {
    let filter = args.filter.as_deref().map(|text| parse_key_filter(&args.topic, text));
    let filter = filter.transpose().map_err(Failure::Usage)?;

    let mut tail = start(&args.client.connect().await?, &args.topic, filter.as_deref()).await?;
    output.status(&format!("Watching {}. Press Ctrl-C to stop.", args.topic));

    let mut printed = 0;
    while !signals.received() && args.count.is_none_or(|count| printed < count) {
        match tail.next().await? {
            TailEvent::Message(tailed) => {
                print(&args.topic, &tailed, output)?;
                printed += 1;
            }
            TailEvent::Skipped(skipped) => {
                let text =
                    format!("Skipped {skipped} of the topic's messages, because this tail fell behind.");
                output.result(text, &SkippedDocument { skipped })?;
            }
        }
    }
    Ok(())
}

async fn start(client: &Client, name: &str, filter: Option<&str>) -> Result<Tail, Failure> {
    let started = client.tail(name, filter).await;

    if matches!(&started, Err(error) if error.refusal().reason == Reason::TopicNotFound)
        && let Some(stream) = client.find_stream(name).await
    {
        return Ok(client.tail(&stream.name, filter).await?);
    }
    Ok(started?)
}

fn print(topic: &str, tailed: &TailedMessage, output: Output) -> Result<(), Failure> {
    let TailedMessage { stored, routes, omitted_routes } = tailed;
    if output.is_json() {
        let message = MessageDocument::new(topic, stored);
        return output.document(&TailedDocument { message, routes, omitted_routes: *omitted_routes });
    }

    let message = &stored.message;
    output.line(format!(
        "{}  {}  -> {}",
        format_millis(stored.timestamp.get()),
        format_routing_key(topic, &message.routing_key),
        format_routes(routes, *omitted_routes)
    ))?;

    print_amqp_lines(message, output)?;
    for (label, text) in own_fields(message).into_iter().filter(|(_, text)| !text.is_empty()) {
        output.line(format!("    {label:<14} {}", escape_line(&text)))?;
    }
    Ok(())
}

/// The fields that the AMQP properties do not have.
fn own_fields(message: &Message) -> [(&'static str, String); 4] {
    let amqp_headers = message.properties().and_then(|properties| properties.headers).unwrap_or_default();
    let headers = message.headers.iter().filter(|(name, _)| amqp_headers.get(name).is_none());
    let headers = headers.map(|(name, value)| format!("{name}={:?}", String::from_utf8_lossy(value)));

    let has_amqp_id = message.properties().is_some_and(|properties| properties.message_id.is_some());
    [
        ("message ID", if has_amqp_id { String::new() } else { message.message_id.clone() }),
        ("message key", readable_payload(&message.key)),
        ("headers", Vec::from_iter(headers).join(" ")),
        ("payload", readable_payload(&message.payload)),
    ]
}

fn format_routes(routes: &[v1::TailRoute], omitted: u64) -> String {
    let mut parts = Vec::from_iter(routes.iter().map(|v1::TailRoute { queue, cause }| {
        match (queue.as_str(), format_cause(cause)) {
            ("", cause) => format!("dropped: {cause}"),
            (queue, "") => format_queue(queue),
            (queue, cause) => format!("not {} ({cause})", format_queue(queue)),
        }
    }));
    parts.extend((omitted > 0).then(|| format!("and {omitted} more")));

    if parts.is_empty() { "no queue".to_owned() } else { parts.join(", ") }
}
