//! `quorate trace` and `quorate topic trace`: tell what has happened to a message.

use super::inspect::print_amqp_lines;
use crate::commands::time::format_millis;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{MessageDocument, message_line};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_client::syntax::{parse_duration, parse_routing_key, parse_time};
use quorate_client::trace::{MISSING_ID_ADVICE, NOT_FOUND_ADVICE, format_gaps, format_place, rows};
use quorate_client::{Client, Millis, v1};
use quorate_node::SystemClock;
use quorate_types::Clock;
use serde::Serialize;
use std::sync::OnceLock;

const EXAMPLES: &str = "\
Examples:
  quorate trace order-17
  quorate trace order-17 --vhost shop --since 2h
  quorate trace --topic orders --routing-key order.paid --since 10m
  quorate trace --topic amq.default --routing-key invoices       messages for one queue
  quorate trace --topic amq.topic --routing-key sensors/7/temp   messages of MQTT clients";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TraceArgs {
    /// Message ID, correlation ID or MQTT correlation data.
    #[arg(value_parser = NonEmptyStringValueParser::new(), required_unless_present = "topic")]
    id: Option<String>,
    /// Instead of an ID: the topic (exchange) of the publish.
    #[arg(long, value_name = "TOPIC", requires = "routing_key", conflicts_with = "id")]
    topic: Option<String>,
    /// The exact routing key, or the MQTT topic name.
    #[arg(long, value_name = "KEY", requires = "topic", conflicts_with = "id")]
    routing_key: Option<String>,
    /// Only messages since this time, or of at most this age.
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<Millis>,
    /// Only messages before this time, or older than this age.
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    until: Option<Millis>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Debug)]
pub(crate) struct OffsetArgs {
    /// Topic of the message.
    topic: String,
    /// Offset of the message, as printed by `publish`.
    offset: u64,
}

/// The result of `topic trace`. `message` is `None` if the topic no longer stores it.
#[derive(Serialize)]
struct WithMessage<'a> {
    #[serde(flatten)]
    found: v1::TraceResponse,
    message: Option<MessageDocument<'a>>,
}

pub(crate) async fn run(args: TraceArgs, output: Output) -> Result<(), Failure> {
    let topic = args.topic.clone().unwrap_or_default();
    let request = v1::TraceRequest {
        id: args.id.clone().unwrap_or_default().into(),
        routing_key: args.routing_key.as_ref().map(|text| parse_routing_key(&topic, text)),
        topic,
        since_ms: args.since.map_or(0, Millis::get),
        until_ms: args.until.map(Millis::get),
        ..Default::default()
    };
    let found = search(&args.client.connect().await?, request, output).await?;

    if output.is_json() {
        return output.document(&found);
    }
    if found.stories.is_empty() && !found.has_more {
        explain_empty_result(&args, output)?;
    }
    print(&found, output)
}

fn explain_empty_result(args: &TraceArgs, output: Output) -> Result<(), Failure> {
    let vhost = args.client.vhost();
    let period = if args.since.or(args.until).is_some() { " in that period" } else { "" };

    let Some(id) = &args.id else {
        let topic = args.topic.as_deref().unwrap_or_default();
        output.line(format!(
            "The journal of virtual host {vhost} has no message that was published to {topic} with exactly this key{period}."
        ))?;
        return output.line(NOT_FOUND_ADVICE);
    };

    output.line(format!(
        "The journal of virtual host {vhost} has no message with the ID {id:?} that you may see{period}."
    ))?;
    output.line(NOT_FOUND_ADVICE)?;
    output.line(MISSING_ID_ADVICE)?;
    output.line("    quorate trace --topic TOPIC --routing-key KEY --since 10m")
}

pub(crate) async fn by_offset(
    client: &Client,
    OffsetArgs { topic, offset }: OffsetArgs,
    output: Output,
) -> Result<(), Failure> {
    let found =
        search(client, v1::TraceRequest { topic: topic.clone(), offset, ..Default::default() }, output)
            .await?;
    let stored = client.message_at(&topic, offset).await?;

    if output.is_json() {
        let message = stored.as_ref().map(|stored| MessageDocument::new(&topic, stored));
        return output.document(&WithMessage { found, message });
    }
    if let Some(stored) = stored {
        output.line(message_line(&topic, offset, &stored.message))?;
        print_amqp_lines(&stored.message, output)?;
    }
    print(&found, output)
}

async fn search(
    client: &Client,
    request: v1::TraceRequest,
    output: Output,
) -> Result<v1::TraceResponse, Failure> {
    let bar = OnceLock::new();
    let show_progress = |percent: u32| {
        bar.get_or_init(|| output.bar(100, "searching the journal")).set_position(percent.into())
    };
    let found = client.trace(v1::TraceRequest { linearizable: true, ..request }, show_progress).await;

    if let Some(bar) = bar.get() {
        bar.finish_and_clear();
    }
    Ok(found?)
}

fn print(found: &v1::TraceResponse, output: Output) -> Result<(), Failure> {
    if found.has_more {
        output.line("Only the newest of these messages are shown. Use --until for older ones.")?;
    }

    for story in &found.stories {
        let width =
            story.events.iter().map(|event| format_place(event).chars().count()).max().unwrap_or_default();

        for row in rows(story) {
            let time = row.time_ms().map_or("now".to_owned(), format_millis);
            output.line(format!(
                "{time:<24}  {:<width$}  {}",
                format_place(row.last),
                row.format(format_millis)
            ))?;
        }
        if story.omitted_events > 0 {
            output.line(format!("{} more events are not shown.", story.omitted_events))?;
        }
        if found.stories.len() > 1 {
            output.line("")?;
        }
    }
    output.line(format_gaps(&found.gaps, format_millis))
}

fn parse_time_or_age(text: &str) -> Result<Millis, String> {
    parse_time(text).or_else(|error| {
        let age = parse_duration(text).map_err(|_| format!("{error}, or give an age such as 2h"))?;
        Ok(Millis::new(SystemClock.now().get().saturating_sub(Millis::default().after(age).get())))
    })
}
