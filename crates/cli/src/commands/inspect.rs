//! `quorate queue peek` and `quorate topic trace`: show the state of messages without changing it.
//!
//! `peek` lists the unsettled messages of one queue. `trace` follows one message of a topic: each *route*
//! reports the state of that message in one queue.

use super::choices::{Choices, one_of, word_for};
use super::dead_letters::{dead_letter_cause, has_only_queued_dead_letters};
use super::time;
use crate::connect::clients::clients_by_shard;
use crate::connect::peeker::Peeker;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{message_document, message_line};
use clap::Args;
use quorate_client::{
    Client, ClientNames, Message, MessageTrace, PeekOptions, PeekedMessage, PeekedState, ReadFrom,
    ReadOptions, TraceRoute, v1,
};
use quorate_types::message::is_death_header;
use serde_json::{Value, json};

#[derive(Args, Debug)]
pub(crate) struct PeekArgs {
    /// Queue or stream to inspect.
    pub(super) queue: String,
    /// Start at this position; each shard counts its own positions.
    #[arg(long, value_name = "N", default_value_t = 0)]
    position: u64,
    /// Show at most N messages per shard.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u64,
    /// Only messages in this state; may be repeated.
    #[arg(long, value_parser = one_of(STATES))]
    state: Vec<v1::PeekState>,
    /// Only messages with this text in their payload, headers or properties.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Only messages with this header or property; may be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    header: Vec<String>,
    /// Include everything that was confirmed before this command started.
    #[arg(long)]
    linearizable: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TraceArgs {
    /// Topic of the message.
    topic: String,
    /// Offset of the message, as printed by `publish`.
    ///
    /// Requires --shard if the topic is spread over several shards.
    offset: u64,
    /// Include everything that was confirmed before this command started.
    #[arg(long)]
    linearizable: bool,
}

impl PeekArgs {
    fn is_search(&self) -> bool {
        self.contains.is_some() || !self.header.is_empty()
    }

    fn matches(&self, message: &Message) -> bool {
        self.contains.as_ref().is_none_or(|text| message.contains_text(text))
            && self.header.iter().all(|header| message.has_header(header))
    }
}

const STATES: Choices<v1::PeekState> = &[
    ("ready", v1::PeekState::Ready, "Waiting for a consumer"),
    ("unacked", v1::PeekState::Leased, "Held by a consumer"),
    ("leased", v1::PeekState::Leased, "The same as unacked"),
    ("delayed", v1::PeekState::Delayed, "Waiting for its delivery time"),
    (
        "dead",
        v1::PeekState::Dead,
        "A dead letter, also from another queue; cannot be combined with other states",
    ),
];

pub(super) async fn peek(client: &Client, args: &PeekArgs, output: Output) -> Result<(), Failure> {
    let shards = clients_by_shard(client).await?;
    let wants_dead_letters = args.state.contains(&v1::PeekState::Dead);

    let mut shown = show_matching(&shards, args, &args.state, |_| true, output).await?;
    if shown == 0 && wants_dead_letters && has_only_queued_dead_letters(client, &args.queue).await? {
        let waiting = [v1::PeekState::Ready, v1::PeekState::Delayed];
        shown = show_matching(&shards, args, &waiting, |peeked| dead_letter_cause(peeked).is_some(), output)
            .await?;
    }

    if shown == 0 && args.limit > 0 && !output.is_json() {
        let mut note = no_messages_text(args, client.shard());
        if !wants_dead_letters && has_dead_letters(args, shards).await? {
            note += "; show its dead letters with `--state dead`";
        }
        output.note(note);
    }
    Ok(())
}

/// Prints the messages in `states` that match the search and `is_wanted`. Returns their number.
async fn show_matching(
    shards: &[(Option<u32>, Client)],
    args: &PeekArgs,
    states: &[v1::PeekState],
    is_wanted: fn(&PeekedMessage) -> bool,
    output: Output,
) -> Result<u64, Failure> {
    let options = PeekOptions {
        position: args.position,
        limit: 0,
        states: states.to_vec(),
        linearizable: args.linearizable,
    };
    let page_size = if args.is_search() { u64::MAX } else { args.limit };

    let mut total = 0;
    for (shard, client) in shards {
        let shard_prefix = shard.map(|shard| format!("{shard}/")).unwrap_or_default();
        let mut peeker = Peeker::new(client.clone(), &args.queue, options.clone(), page_size);
        let mut names = ClientNames::default();

        let mut shown = 0;
        while shown < args.limit
            && let Some(peeked) = peeker.next().await?
        {
            if !is_wanted(&peeked) || !args.matches(&peeked.stored.message) {
                continue;
            }

            shown += 1;
            if output.is_json() {
                output.document(&peeked_document(&peeked))?;
                continue;
            }
            if matches!(peeked.state, PeekedState::Leased { .. }) {
                names.look_up(client, &args.queue, shard.unwrap_or_default()).await;
            }

            let line = message_line(&peeked.topic, peeked.stored.offset, &peeked.stored.message);
            let state = state_text(peeked.attempts, &peeked.state, &names);
            output.line(format!("{shard_prefix}{}  {line}  ({state})", peeked.position))?;
            print_amqp_lines(&peeked.stored.message, output)?;
        }
        total += shown;
    }
    Ok(total)
}

/// Shows the messages that the topic of a stream retains. They are all ready, and their offsets are their positions.
pub(super) async fn peek_stream(
    client: &Client,
    topic: &str,
    args: &PeekArgs,
    output: Output,
) -> Result<(), Failure> {
    let from = if args.position > 0 { ReadFrom::Offset(args.position) } else { ReadFrom::Oldest };
    let mut reader =
        client.read(topic, ReadOptions { from, linearizable: args.linearizable, ..Default::default() });
    let wants_ready = args.state.is_empty() || args.state.contains(&v1::PeekState::Ready);

    let mut shown = 0;
    while wants_ready
        && shown < args.limit
        && let Some(stored) = reader.next().await.transpose()?
    {
        if !args.matches(&stored.message) {
            continue;
        }

        shown += 1;
        if output.is_json() {
            output.document(&message_document(topic, &stored))?;
        } else {
            output.line(message_line(topic, stored.offset, &stored.message))?;
            print_amqp_lines(&stored.message, output)?;
        }
    }

    if shown == 0 && args.limit > 0 {
        output.note(format!("stream `{}` has no matching messages", args.queue));
    }
    Ok(())
}

fn print_amqp_lines(message: &Message, output: Output) -> Result<(), Failure> {
    amqp_lines(message).iter().try_for_each(|line| output.line(format!("    {line}")))
}

/// One line for the AMQP properties of a message, one for its AMQP headers, and one for each death.
fn amqp_lines(message: &Message) -> Vec<String> {
    let Some(properties) = message.properties() else { return Vec::new() };

    let values = properties.values().map(|(name, value)| format!("{name}={}", value.to_json()));
    let headers =
        properties.headers.unwrap_or_default().entries().filter(|entry| !is_death_header(entry.name));
    let headers =
        headers.map(|entry| format!("{}={}", String::from_utf8_lossy(entry.name), entry.value.to_json()));
    let lists = [("properties", values.collect::<Vec<_>>()), ("headers", headers.collect())];

    let deaths = message.deaths().into_iter().map(|death| {
        let time = time::format_seconds(death.time.get());
        let text = format!(
            "{} in {}, count {}, at {time}, exchange {:?}, routing keys {:?}",
            death.reason, death.queue, death.count, death.exchange, death.routing_keys
        );
        ("death", vec![text])
    });

    let lines = lists.into_iter().chain(deaths).filter(|(_, items)| !items.is_empty());
    lines.map(|(label, items)| format!("{label:<14} {}", items.join(" "))).collect()
}

/// Says that a peek found no messages, and names the options that restricted the search.
fn no_messages_text(args: &PeekArgs, shard: Option<u32>) -> String {
    let messages = match args.state.as_slice() {
        [] => "unsettled messages".to_owned(),
        [v1::PeekState::Dead] => "dead letters".to_owned(),
        states => {
            let names: Vec<&str> = states.iter().map(|state| word_for(STATES, *state)).collect();
            format!("{} messages", names.join(" or "))
        }
    };
    let shard = shard.map(|shard| format!(" in shard {shard}")).unwrap_or_default();
    let position =
        if args.position > 0 { format!(" from position {} on", args.position) } else { String::new() };
    let matching = if args.is_search() { "matching " } else { "" };
    format!("queue `{}` has no {matching}{messages}{shard}{position}", args.queue)
}

/// Returns true if the queue stores a dead letter on any of `shards`.
async fn has_dead_letters(args: &PeekArgs, shards: Vec<(Option<u32>, Client)>) -> Result<bool, Failure> {
    let states = vec![v1::PeekState::Dead];
    let options = PeekOptions { states, linearizable: args.linearizable, ..PeekOptions::default() };
    for (_, client) in shards {
        if Peeker::new(client, &args.queue, options.clone(), 1).next().await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn peeked_document(peeked: &PeekedMessage) -> Value {
    let mut document = message_document(&peeked.topic, &peeked.stored);
    document["shard"] = peeked.stored.shard.into();
    document["status"] = status_document(peeked.position, peeked.attempts, &peeked.state);
    document
}

pub(super) async fn trace(client: &Client, args: TraceArgs, output: Output) -> Result<(), Failure> {
    let trace = client.trace(&args.topic, args.offset, args.linearizable).await?;
    if output.is_json() {
        return output.document(&trace_document(&args.topic, args.offset, &trace));
    }

    let shard = client.shard().unwrap_or(client.shards().await?.home_shard(&args.topic));
    let mut names = ClientNames::default();
    names.look_up_trace(client, &trace, shard).await;

    trace_lines(&args.topic, args.offset, &trace, &names).iter().try_for_each(|line| output.line(line))
}

fn trace_lines(topic: &str, offset: u64, trace: &MessageTrace, names: &ClientNames) -> Vec<String> {
    let mut lines = match &trace.message {
        Some(stored) => vec![
            message_line(topic, offset, &stored.message),
            format!("stored         {}", time::format_millis(stored.timestamp.get())),
            format!("entry          {} of group {}", trace.index, trace.group),
        ],
        None => vec![format!("{topic}@{offset}  is no longer retained")],
    };
    lines.extend(trace.message.iter().flat_map(|stored| amqp_lines(&stored.message)));
    lines.push(match trace.history_since.get() {
        0 => "history        complete".to_owned(),
        since => format!("history        only since {}", time::format_millis(since)),
    });
    let route_line = |route: &TraceRoute| format!("{:<14} {}", route.queue, route_text(route, names));
    lines.extend(trace.routes.iter().map(route_line));
    lines
}

fn route_text(route: &TraceRoute, names: &ClientNames) -> String {
    let current = match route.outcome {
        v1::TraceOutcome::Unsettled => {
            let status = |(position, attempts, state): &(u64, u32, PeekedState)| {
                let label =
                    if matches!(state, PeekedState::Dead { .. }) { "dead letter" } else { "at position" };
                format!("{label} {position}, {}", state_text(*attempts, state, names))
            };
            route.statuses.iter().map(status).collect::<Vec<_>>().join("; ")
        }
        v1::TraceOutcome::NotReached => "not reached yet".to_owned(),
        v1::TraceOutcome::Finished => String::new(),
        v1::TraceOutcome::NoRecord => "settled before the history begins, or never routed".to_owned(),
        v1::TraceOutcome::Unknown | v1::TraceOutcome::Unspecified => "unknown".to_owned(),
    };
    let finished = route.history.iter().map(|record| finish_text(record, names));
    let events =
        finished.chain(Some(current).filter(|current| !current.is_empty())).collect::<Vec<_>>().join("; ");
    let backfill_note =
        if route.backfill_pending && !route.statuses.is_empty() { "; will be routed again" } else { "" };
    let filters = if route.filters.is_empty() {
        String::new()
    } else {
        format!(" (selected by {})", route.filters.join(" "))
    };
    format!("{events}{backfill_note}{filters}")
}

/// Describes how and when a message left a queue.
fn finish_text(record: &v1::FinishRecord, names: &ClientNames) -> String {
    let v1::FinishRecord { reason, dead_letter_topic: topic, dead_letter_offset: offset, .. } = record;
    let outcome = match record.outcome() {
        v1::FinishOutcome::DeadLettered if topic.is_empty() => format!("dead-lettered ({reason})"),
        v1::FinishOutcome::DeadLettered => format!("dead-lettered ({reason}) to {topic}@{offset}"),
        v1::FinishOutcome::Dropped => format!("dropped ({reason})"),
        v1::FinishOutcome::Redriven => {
            let failed_at = time::format_millis(record.dead_lettered_at_ms);
            let redriven_at = time::format_millis(record.at_ms);
            return format!("dead-lettered ({reason}) at {failed_at} and redriven at {redriven_at}");
        }
        outcome => finish_name(outcome).to_owned(),
    };
    let consumer = if record.consumer.is_empty() {
        String::new()
    } else {
        format!(" by consumer {}", names.describe(&record.consumer))
    };
    let attempt =
        if record.attempts > 0 { format!(" in attempt {}", record.attempts) } else { String::new() };
    let failure = failure_suffix(&record.failure);

    format!("{outcome} at {}{attempt}{consumer}{failure}", time::format_millis(record.at_ms))
}

fn failure_suffix(failure: &str) -> String {
    if failure.is_empty() { String::new() } else { format!(": {failure:?}") }
}

fn finish_name(outcome: v1::FinishOutcome) -> &'static str {
    match outcome {
        v1::FinishOutcome::Acked => "acked",
        v1::FinishOutcome::Expired => "expired",
        v1::FinishOutcome::DeadLettered => "dead_lettered",
        v1::FinishOutcome::Dropped => "dropped",
        v1::FinishOutcome::Purged => "purged",
        v1::FinishOutcome::Redriven => "redriven",
        v1::FinishOutcome::Unspecified => "ended",
    }
}

fn finish_document(record: &v1::FinishRecord) -> Value {
    let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    let target_topic = text(&record.dead_letter_topic);
    json!({
        "how": finish_name(record.outcome()),
        "reason": text(&record.reason),
        "failure": text(&record.failure),
        "dead_letter_offset": target_topic.as_ref().map(|_| record.dead_letter_offset),
        "dead_letter_topic": target_topic,
        "attempts": record.attempts,
        "consumer": text(&record.consumer),
        "at_ms": record.at_ms,
    })
}

fn trace_document(topic: &str, offset: u64, trace: &MessageTrace) -> Value {
    let status =
        |(position, attempts, state): &(u64, u32, PeekedState)| status_document(*position, *attempts, state);
    let routes = trace.routes.iter().map(|route| {
        json!({
            "queue": route.queue,
            "filters": route.filters,
            "outcome": outcome_name(route.outcome),
            "statuses": route.statuses.iter().map(status).collect::<Vec<_>>(),
            "ahead": route.backfill_pending,
            "ended": route.history.iter().map(finish_document).collect::<Vec<_>>(),
        })
    });
    json!({
        "topic": topic,
        "offset": offset,
        "message": trace.message.as_ref().map(|stored| message_document(topic, stored)),
        "group": trace.group,
        "index": Some(trace.index).filter(|_| trace.message.is_some()),
        "remembers_since_ms": trace.history_since.get(),
        "routes": routes.collect::<Vec<_>>(),
    })
}

fn outcome_name(outcome: v1::TraceOutcome) -> &'static str {
    match outcome {
        v1::TraceOutcome::Unsettled => "unsettled",
        v1::TraceOutcome::NotReached => "not_reached",
        v1::TraceOutcome::Finished => "ended",
        v1::TraceOutcome::NoRecord => "gone",
        v1::TraceOutcome::Unknown | v1::TraceOutcome::Unspecified => "unknown",
    }
}

fn status_document(position: u64, attempts: u32, state: &PeekedState) -> Value {
    let mut document = json!({ "position": position, "attempts": attempts });
    let (name, until) = match state {
        PeekedState::Ready => ("ready", None),
        PeekedState::Delayed { until } => ("delayed", Some(until.get())),
        PeekedState::Leased { consumer, node, until } => {
            document["consumer"] = consumer.as_str().into();
            document["node"] = node.map(|node| node.get()).into();
            ("unacked", until.map(|until| until.get()))
        }
        PeekedState::Dead { reason, failure, dead_lettered_at, until } => {
            document["reason"] = reason.as_str().into();
            document["failure"] = failure.as_deref().into();
            document["died_ms"] = dead_lettered_at.get().into();
            ("dead", until.map(|until| until.get()))
        }
        PeekedState::Unknown => ("unknown", None),
    };
    document["state"] = name.into();
    document["until_ms"] = until.into();
    document
}

fn state_text(attempts: u32, state: &PeekedState, names: &ClientNames) -> String {
    let label = match state {
        PeekedState::Ready => "ready".to_owned(),
        PeekedState::Delayed { until } => format!("delayed until {}", time::format_millis(until.get())),
        PeekedState::Leased { consumer, node, until } => {
            let node = node.map(|node| format!(" on node {node}")).unwrap_or_default();
            let until = until.map(|until| format!(" until {}", time::format_millis(until.get())));
            format!("unacked, held by {}{node}{}", names.describe(consumer), until.unwrap_or_default())
        }
        PeekedState::Dead { reason, failure, dead_lettered_at, until } => {
            let at = time::format_millis(dead_lettered_at.get());
            let outlook = match until {
                Some(until) => format!("retained until {}", time::format_millis(until.get())),
                None => "waiting for its destination".to_owned(),
            };
            let failure = failure_suffix(failure.as_deref().unwrap_or_default());
            format!("{reason} at {at}{failure}, {outlook}")
        }
        PeekedState::Unknown => "in a state unknown to this version of quorate".to_owned(),
    };
    format!("{label}, attempts {attempts}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::StoredMessage;
    use quorate_types::{Millis, NodeId};

    #[test]
    fn trace_shows_the_state_in_each_queue() {
        let leased = PeekedState::Leased {
            consumer: "4.9".to_owned(),
            node: Some(NodeId::new(2)),
            until: Some(Millis::new(1_500)),
        };
        let route = |queue: &str, outcome, statuses| TraceRoute {
            queue: queue.to_owned(),
            filters: vec!["#".to_owned()],
            outcome,
            statuses,
            backfill_pending: false,
            history: Vec::new(),
        };
        let acked = v1::FinishRecord {
            outcome: v1::FinishOutcome::Acked.into(),
            attempts: 2,
            consumer: "4.9".to_owned(),
            at_ms: 1_200,
            ..v1::FinishRecord::default()
        };
        let dropped = v1::FinishRecord {
            outcome: v1::FinishOutcome::Dropped.into(),
            reason: "backlog_full".to_owned(),
            at_ms: 1_400,
            ..v1::FinishRecord::default()
        };
        let message = Message::new("a book").routing_key("7.paid");
        let stored = StoredMessage { offset: 3, shard: 0, timestamp: Millis::new(1_000), message };
        let trace = MessageTrace {
            message: Some(stored),
            group: 1,
            index: 8,
            history_since: Millis::new(500),
            routes: vec![
                route("packing", v1::TraceOutcome::Unsettled, vec![(5, 2, leased)]),
                route("audit", v1::TraceOutcome::NoRecord, Vec::new()),
                TraceRoute {
                    history: vec![acked, dropped],
                    ..route("billing", v1::TraceOutcome::Finished, Vec::new())
                },
            ],
        };
        assert_eq!(
            trace_lines("orders", 3, &trace, &ClientNames::default()).join("\n"),
            "orders@3  7.paid  a book\n\
             stored         1970-01-01T00:00:01.000Z\n\
             entry          8 of group 1\n\
             history        only since 1970-01-01T00:00:00.500Z\n\
             packing        at position 5, unacked, held by 4.9 on node 2 until 1970-01-01T00:00:01.500Z, attempts 2 (selected by #)\n\
             audit          settled before the history begins, or never routed (selected by #)\n\
             billing        acked at 1970-01-01T00:00:01.200Z in attempt 2 by consumer 4.9; \
             dropped (backlog_full) at 1970-01-01T00:00:01.400Z (selected by #)"
        );
        let document = trace_document("orders", 3, &trace);
        assert_eq!(document["message"]["payload"], "a book");
        assert_eq!(document["routes"][0]["statuses"][0]["state"], "unacked");
        assert_eq!(document["routes"][0]["statuses"][0]["until_ms"], 1_500);
        assert_eq!(document["routes"][1]["outcome"], "gone");
        let ended = &document["routes"][2]["ended"];
        assert_eq!((&ended[0]["how"], &ended[1]["reason"]), (&json!("acked"), &json!("backlog_full")));
        let gone = MessageTrace { message: None, index: 0, ..trace };
        assert_eq!(trace_document("orders", 3, &gone)["index"], Value::Null);
    }
}
