//! `quorate queue describe`, and the output of `queue list`.

use super::consumer_clients::ConsumerClients;
use crate::commands::queue_state::current_state;
use crate::commands::time;
use crate::commands::topology::setting_output::{WithSettings, policies_cell, settings_text};
use crate::commands::transfer::link;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted, table_of};
use quorate_client::{Client, syntax, v1};
use quorate_topology::{Family, QueueConfig};
use serde::Serialize;

/// A queue, with the state that the text output shows.
#[derive(Serialize)]
struct WithState<'a> {
    #[serde(flatten)]
    queue: WithSettings<&'a v1::Queue>,
    state: String,
}

impl<'a> WithState<'a> {
    fn new(queue: &'a v1::Queue) -> Self {
        Self { queue: WithSettings::new(queue, &queue.settings(), Family::Queue), state: state_of_row(queue) }
    }
}

#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    queue: WithState<'a>,
    clients: ConsumerClients,
    links: Vec<v1::Link>,
}

pub(super) fn list(queues: &[v1::Queue], output: Output) -> Result<(), Failure> {
    let documents = queues.iter().map(WithState::new);

    output.result(table_of(COLUMNS, queues), &Vec::from_iter(documents))
}

pub(super) async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let queue = client.describe_queue(name).await?;
    let clients = ConsumerClients::fetch(client, name, &queue.consumers).await;
    // The description is useful even if the links cannot be listed.
    let links = client.links_of_queue(name).await.unwrap_or_default();
    let stats = queue.stats();
    let config = queue.config();
    let mut lines = Vec::new();
    let mut line = |label: &str, value: String| lines.push(format!("{label:<15}{value}"));
    line("queue", queue.name().to_owned());
    line("type", queue.type_name().to_owned());
    line("state", state_text(&queue));
    links.iter().for_each(|one| line("consumed by", link::summary(one)));
    if let Some(pause) = &stats.pause {
        line("paused", pause_text(pause));
    }
    line("priorities", priorities_text(&config));
    if queue.key_window_full {
        line("key window", "FULL: later keys wait until earlier messages are settled".to_owned());
    }
    line("consumers", stats.consumers.to_string());
    line("unsettled", unsettled_text(&queue));
    line("next position", queue.next_position.to_string());
    line("group", queue.group.to_string());
    if let Some(bytes) = stats.backlog_bytes {
        line("backlog size", syntax::format_rounded_size(bytes));
    }
    if let Some(text) = stats.dead_letters.as_ref().and_then(dead_letters_text) {
        line("dead letters", text);
    }
    if let Some(v1::QueueOwner { node, connection }) = queue.owner {
        line("deleted", format!("when its owner, connection {connection} of node {node}, closes"));
    }
    for (label, count) in named_counters(&stats.counters()) {
        line(label, count.to_string());
    }
    for binding in &queue.bindings {
        line("binding", format!("{} {}", binding.topic, syntax::format_binding(binding)));
    }
    // A backfill routes retained messages after a bind or seek.
    for v1::Backfill { topic, offset, next_offset, paused } in &queue.backfills {
        let state = if *paused { ", as consumers take the ready messages" } else { "" };
        line("catching up", format!("{topic} from {offset} to {next_offset}{state}"));
    }
    for consumer in &queue.consumers {
        let v1::AttachedConsumer { node, outstanding, credit, priority, .. } = consumer;
        let name = &consumer.consumer;
        let active = if consumer.active { ", active" } else { "" };
        let state = format!("holds {outstanding} of {credit}, priority {priority}{active}");
        line("consumer", format!("{name} on node {node}: {state}{}", clients.text(consumer)));
    }

    let text = format!(
        "{}\n\n{}",
        lines.join("\n"),
        settings_text(&queue.settings(), Family::Queue, &queue.policies)
    );
    output.result(text, &Description { queue: WithState::new(&queue), clients, links })
}

fn priorities_text(config: &QueueConfig) -> String {
    if config.has_quorum_priorities() {
        return "normal (0 to 4) and high".to_owned();
    }

    if config.priority_max > 0 { format!("0 to {}", config.priority_max) } else { "no".to_owned() }
}

/// The state, with the number of dead letters, and with the destination of a delay queue.
fn state_text(queue: &v1::Queue) -> String {
    let health = queue.stats().health.unwrap_or_default();
    let mut text = current_state(queue);

    let config = queue.config();
    if let Some(topic) = config.dead_letter_topic.filter(|_| health.purpose() == v1::QueuePurpose::Delay) {
        text += &match &config.dead_letter_routing_key {
            Some(name) if topic.as_str() == quorate_types::DEFAULT_EXCHANGE => {
                format!(", then sends them to queue {name}")
            }
            _ => format!(", then sends them to topic {topic}"),
        };
    }
    if let Some(at_ms) = health.next_release_ms {
        text += &format!("; the next leaves at {}", time::format_seconds(at_ms));
    }
    if health.dead_letters() > 0 {
        text += &format!("; {} failed", counted(health.dead_letters(), "message"));
    }
    text
}

/// Describes who paused a queue, and when.
fn pause_text(pause: &v1::Pause) -> String {
    let time = time::format_millis(pause.at_ms);
    match pause.user.as_str() {
        "" => format!("at {time}"),
        user => format!("by {user} at {time}"),
    }
}

/// Describes the oldest unsettled message.
fn unsettled_text(queue: &v1::Queue) -> String {
    let Some(position) = queue.oldest_unsettled else { return "none".to_owned() };
    let since = queue.oldest_stored_ms.map(|ms| format!(", stored at {}", time::format_millis(ms)));

    format!("from position {position}{}", since.unwrap_or_default())
}

/// Says when the oldest dead letter expires, and whether the dead letters are at their limit.
fn dead_letters_text(dead_letters: &v1::DeadLetterStats) -> Option<String> {
    let mut parts = Vec::new();
    if let Some(expires_ms) = dead_letters.oldest_expires_at_ms {
        parts.push(format!("the oldest expires at {}", time::format_millis(expires_ms)));
    }
    if dead_letters.full {
        parts.push(
            "FULL: the oldest are dropped, or publishes are refused if the dead letters wait".to_owned(),
        );
    }

    parts.extend(
        stall_name(dead_letters)
            .map(|stall| format!("WAITING ({stall}): `quorate cluster status` says for what")),
    );

    (!parts.is_empty()).then(|| parts.join("; "))
}

fn stall_name(dead_letters: &v1::DeadLetterStats) -> Option<&'static str> {
    match dead_letters.stall() {
        v1::StallKind::Unspecified => None,
        v1::StallKind::Full => Some("full destination"),
        v1::StallKind::Unrouted => Some("no route"),
        v1::StallKind::Withheld => Some("withheld"),
    }
}

/// Returns the name and value of each counter, in the order of a message's life cycle.
fn named_counters(counters: &v1::QueueCounters) -> [(&'static str, u64); 11] {
    [
        ("routed", counters.routed),
        ("ready", counters.ready),
        ("unacked", counters.leased),
        ("delayed", counters.delayed),
        ("dead", counters.dead),
        ("acked", counters.acked),
        ("expired", counters.expired),
        ("dead_lettered", counters.dead_lettered),
        ("dropped", counters.dropped),
        ("purged", counters.purged),
        ("redelivered", counters.redelivered),
    ]
}

const COLUMNS: &[Column<v1::Queue>] = &[
    ("QUEUE", |queue| queue.name().to_owned()),
    ("TYPE", v1::Queue::type_name),
    ("POLICY", |queue| policies_cell(&queue.policies)),
    ("READY", |queue| queue.counters().ready.to_string()),
    ("UNACKED", |queue| queue.counters().leased.to_string()),
    ("DEAD", |queue| queue.counters().dead.to_string()),
    ("ACKED", |queue| queue.counters().acked.to_string()),
    ("REDELIVERED", |queue| queue.counters().redelivered.to_string()),
    ("CONSUMERS", |queue| queue.stats().consumers.to_string()),
    ("GROUP", |queue| queue.group.to_string()),
    ("OLDEST", |queue| queue.stats().oldest_due_ms.map_or_else(|| "-".to_owned(), time::format_seconds)),
    ("STATE", state_of_row),
];

fn state_of_row(queue: &v1::Queue) -> String {
    if queue.settings().is_stream() { "retains messages".to_owned() } else { current_state(queue) }
}
