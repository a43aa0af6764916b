//! Describes the messages and the clients that remain on RabbitMQ.

use super::host::Step;
use super::snapshot::{Application, HostSnapshot};
use super::treatment::Treatment;
use crate::output::terminal::escape_line;
use crate::output::{Column, counted, table_of};
use quorate_client::v1::LinkState;
use serde::Serialize;

/// The most rows of a table, so that it fits on a screen. The JSON document has all rows.
const ROWS_MAX: usize = 15;

#[derive(Debug, Serialize)]
pub(super) struct HostProgress {
    vhost: String,
    /// Number of messages in RabbitMQ. Streams do not count.
    messages: u64,
    delayed_in_exchanges: u64,
    /// The queues that have messages or a blocked link. The blocked ones come first, and then the longest.
    queues: Vec<QueueProgress>,
    clients: Vec<ClientProgress>,
    /// Whether no application is connected at the moment, and all messages are moved.
    pub(super) is_idle: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct QueueProgress {
    queue: String,
    /// Number of messages in RabbitMQ, if that is known.
    messages: Option<u64>,
    /// Number of consumers in Quorate.
    consumers: u32,
    is_blocked: bool,
    state: String,
    #[serde(skip)]
    stays_behind: bool,
    /// Even an empty queue is then not done, because it could drop its next messages.
    #[serde(skip)]
    has_other_policy: bool,
    /// Whether messages wait in Quorate, where the consumers on RabbitMQ cannot get them.
    #[serde(skip)]
    lacks_consumer: bool,
}

#[derive(Debug, Serialize)]
struct ClientProgress {
    #[serde(flatten)]
    application: Application,
    connections: u64,
}

const QUEUE_COLUMNS: &[Column<QueueProgress>] = &[
    ("QUEUE", |queue| escape_line(&queue.queue)),
    ("ON RABBITMQ", |queue| queue.messages.map_or("?".to_owned(), |messages| messages.to_string())),
    ("CONSUMERS HERE", |queue| queue.consumers.to_string()),
    ("STATE", |queue| escape_line(&queue.state)),
];

const CLIENT_COLUMNS: &[Column<ClientProgress>] = &[
    ("CLIENT", |client| escape_line(&client.application.host)),
    ("USER", |client| escape_line(&client.application.user)),
    ("CONNECTIONS", |client| client.connections.to_string()),
    ("NAME", |client| escape_line(&client.application.name)),
];

impl HostProgress {
    pub(super) fn new(vhost: &str, snapshot: &HostSnapshot, mut queues: Vec<QueueProgress>) -> Self {
        queues.retain(|queue| {
            !queue.stays_behind && (queue.is_blocked || queue.lacks_consumer || queue.messages != Some(0))
        });
        queues.sort_by_key(|queue| std::cmp::Reverse((queue.is_blocked, queue.messages)));

        let clients = snapshot.applications.iter().map(|(application, connections)| ClientProgress {
            application: application.clone(),
            connections: *connections,
        });

        Self {
            vhost: vhost.to_owned(),
            messages: queues
                .iter()
                .filter_map(|queue| queue.messages)
                .fold(snapshot.delayed, u64::saturating_add),
            delayed_in_exchanges: snapshot.delayed,
            is_idle: snapshot.applications.is_empty()
                && snapshot.is_empty()
                && !queues.iter().any(|queue| queue.has_other_policy),
            queues,
            clients: clients.collect(),
        }
    }

    pub(super) fn text(&self) -> String {
        let connections: u64 = self.clients.iter().map(|client| client.connections).sum();
        let mut text = format!(
            "{}: RabbitMQ still has {} and {}\n",
            escape_line(&self.vhost),
            counted(self.messages, "message"),
            counted(connections, "client connection")
        );

        if self.delayed_in_exchanges > 0 {
            text += &format!(
                "waiting for {} in delayed exchanges\n",
                counted(self.delayed_in_exchanges, "message")
            );
        }
        text + &short_table(QUEUE_COLUMNS, &self.queues) + &short_table(CLIENT_COLUMNS, &self.clients)
    }
}

impl QueueProgress {
    pub(super) fn new(step: &Step<'_>) -> Self {
        let consumers = step.destination.map_or(0, |queue| queue.stats().consumers);
        let has_other_policy = step.treatment == Treatment::AwaitPolicy;
        let has_messages_here = step.destination.is_some_and(|queue| queue.counters().ready > 0);
        let lacks_consumer = consumers == 0 && has_messages_here && step.treatment == Treatment::OnDemand;
        let link_state = step.link.map(|link| link.state());
        let error = step.link.and_then(|link| link.error.as_ref()).map_or("", |error| &error.message);

        let state = match (step.treatment, link_state) {
            _ if let Some(error) = &step.error => error,
            (Treatment::Leave(obstacle), _) => obstacle.advice(),
            (Treatment::AwaitPolicy, _) => {
                "another policy applies in Quorate: correct the priorities, or use --force"
            }
            (Treatment::AwaitDestination, _) => {
                "missing in Quorate: create it, or empty it on RabbitMQ. If it is new, run the command again"
            }
            (_, Some(LinkState::Blocked)) => &format!("blocked: {error}"),
            (_, Some(LinkState::Paused)) => "its link is paused: use `quorate link resume`",
            (Treatment::AwaitStatistics, _) => "waiting for RabbitMQ's statistics",
            (Treatment::LiftLimit, _) => "lifting its delivery limit",
            (Treatment::AwaitExpiry, _) if consumers == 0 => "waiting until its messages expire",
            _ if lacks_consumer => "messages wait in Quorate: move its consumers",
            (_, None) => "waiting for its link",
            (Treatment::Drain, _) => "draining",
            _ if consumers == 0 => "waiting for consumers here",
            _ => "moving on demand",
        };

        Self {
            queue: step.queue.name.clone(),
            messages: step.queue.messages,
            consumers,
            is_blocked: link_state == Some(LinkState::Blocked) || has_other_policy || step.error.is_some(),
            has_other_policy,
            lacks_consumer,
            state: state.to_owned(),
            stays_behind: step.queue.stays_behind(),
        }
    }
}

/// A table of the first rows, with its line feed. Empty without rows.
fn short_table<T>(columns: &[Column<T>], rows: &[T]) -> String {
    if rows.is_empty() {
        return String::new();
    }

    let table = table_of(columns, rows.iter().take(ROWS_MAX));
    match rows.len().saturating_sub(ROWS_MAX) {
        0 => format!("{table}\n"),
        more => format!("{table}\nand {more} more\n"),
    }
}
