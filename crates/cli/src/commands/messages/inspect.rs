//! `quorate queue peek`: lists the unsettled messages of one queue, without changing their state.

use super::dead_letters::{dead_letter_cause, has_only_queued_dead_letters};
use crate::commands::choices::{Choices, one_of, word_for};
use crate::commands::time;
use crate::connect::peeker::Peeker;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::{MessageDocument, message_line};
use crate::output::terminal::escape_line;
use clap::Args;
use quorate_client::{
    Client, ClientNames, Message, PeekOptions, PeekedMessage, PeekedState, ReadFrom, ReadOptions, v1,
};
use quorate_types::message::is_death_header;
use quorate_types::{Millis, NodeId};
use serde::Serialize;

#[derive(Args, Debug)]
pub(crate) struct PeekArgs {
    /// Queue or stream to inspect.
    pub(crate) queue: String,
    /// Start at this position.
    #[arg(long, value_name = "N", default_value_t = 0)]
    position: u64,
    /// Show at most N messages.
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

pub(crate) async fn peek(client: &Client, args: &PeekArgs, output: Output) -> Result<(), Failure> {
    let wants_dead_letters = args.state.contains(&v1::PeekState::Dead);

    let mut shown = show_matching(client, args, &args.state, |_| true, output).await?;
    if shown == 0 && wants_dead_letters && has_only_queued_dead_letters(client, &args.queue).await? {
        let waiting = [v1::PeekState::Ready, v1::PeekState::Delayed];
        shown = show_matching(client, args, &waiting, |peeked| dead_letter_cause(peeked).is_some(), output)
            .await?;
    }

    if shown == 0 && args.limit > 0 && !output.is_json() {
        let mut note = no_messages_text(args);
        if !wants_dead_letters && has_dead_letters(client, args).await? {
            note += "; show its dead letters with `--state dead`";
        }
        output.note(note);
    }
    Ok(())
}

/// Prints the messages in `states` that match the search and `is_wanted`. Returns their number.
async fn show_matching(
    client: &Client,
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

    let mut peeker = Peeker::new(client.clone(), &args.queue, options, page_size);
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
            output.document(&PeekedDocument::new(&peeked))?;
            continue;
        }
        if matches!(peeked.state, PeekedState::Leased { .. }) {
            names.look_up(client, &args.queue).await;
        }

        let line = message_line(&peeked.topic, peeked.stored.offset, &peeked.stored.message);
        let state = state_text(peeked.attempts, &peeked.state, &names);
        output.line(format!("{}  {line}  ({state})", peeked.position))?;
        print_amqp_lines(&peeked.stored.message, output)?;
    }
    Ok(shown)
}

/// Shows the messages that the topic of a stream retains. They are all ready, and their offsets are their positions.
pub(crate) async fn peek_stream(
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
            output.document(&MessageDocument::new(topic, &stored))?;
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

pub(super) fn print_amqp_lines(message: &Message, output: Output) -> Result<(), Failure> {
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
    lines.map(|(label, items)| format!("{label:<14} {}", escape_line(&items.join(" ")))).collect()
}

/// Says that a peek found no messages, and names the options that restricted the search.
fn no_messages_text(args: &PeekArgs) -> String {
    let messages = match args.state.as_slice() {
        [] => "unsettled messages".to_owned(),
        [v1::PeekState::Dead] => "dead letters".to_owned(),
        states => {
            let names: Vec<&str> = states.iter().map(|state| word_for(STATES, *state)).collect();
            format!("{} messages", names.join(" or "))
        }
    };
    let position =
        if args.position > 0 { format!(" from position {} on", args.position) } else { String::new() };
    let matching = if args.is_search() { "matching " } else { "" };
    format!("queue `{}` has no {matching}{messages}{position}", args.queue)
}

/// Returns true if the queue stores a dead letter.
async fn has_dead_letters(client: &Client, args: &PeekArgs) -> Result<bool, Failure> {
    let states = vec![v1::PeekState::Dead];
    let options = PeekOptions { states, linearizable: args.linearizable, ..PeekOptions::default() };

    Ok(Peeker::new(client.clone(), &args.queue, options, 1).next().await?.is_some())
}

#[derive(Serialize)]
struct PeekedDocument<'a> {
    #[serde(flatten)]
    message: MessageDocument<'a>,
    status: Status<'a>,
}

#[derive(Serialize)]
struct Status<'a> {
    position: u64,
    attempts: u32,
    #[serde(flatten)]
    state: State<'a>,
    until_ms: Option<Millis>,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum State<'a> {
    Ready,
    Delayed,
    Unacked { consumer: &'a str, node: Option<NodeId> },
    Dead { reason: &'a str, failure: Option<&'a str>, died_ms: Millis },
    Unknown,
}

impl<'a> PeekedDocument<'a> {
    fn new(peeked: &'a PeekedMessage) -> Self {
        let (state, until_ms) = match &peeked.state {
            PeekedState::Ready => (State::Ready, None),
            PeekedState::Delayed { until } => (State::Delayed, Some(*until)),
            PeekedState::Leased { consumer, node, until } => {
                (State::Unacked { consumer, node: *node }, *until)
            }
            PeekedState::Dead { reason, failure, dead_lettered_at, until } => {
                (State::Dead { reason, failure: failure.as_deref(), died_ms: *dead_lettered_at }, *until)
            }
            PeekedState::Unknown => (State::Unknown, None),
        };

        let status = Status { position: peeked.position, attempts: peeked.attempts, state, until_ms };
        Self { message: MessageDocument::new(&peeked.topic, &peeked.stored), status }
    }
}

fn failure_suffix(failure: &str) -> String {
    if failure.is_empty() { String::new() } else { format!(": {failure:?}") }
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
