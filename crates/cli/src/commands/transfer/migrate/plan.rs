//! Describes what a migration will do, before the user consents to it.

use super::definitions::existing_users_with_permissions;
use super::delays;
use super::delivery_limits;
use super::host::Source;
use super::snapshot::HostSnapshot;
use super::treatment::{Obstacle, is_delay_queue};
use super::unchecked::{self, Unchecked};
use crate::output::terminal::escape_line;
use crate::output::{Column, counted, table_of};
use quorate_client::v1;
use serde::Serialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// A warning names this many queues or users.
const NAMED_MAX: usize = 20;

#[derive(Debug, Default, Serialize)]
pub(super) struct Plan {
    /// The result of a dry run of the import.
    pub(super) import: Vec<v1::ImportedObject>,
    pub(super) warnings: Vec<String>,
    pub(super) unchecked: Vec<Unchecked>,
    /// The address of RabbitMQ's AMQP port, without the login.
    source: String,
    /// Whether the run drains the queues and ends the migration.
    finishes: bool,
    /// Number of queues that get a link.
    queues: u64,
    messages: u64,
    /// Number of quorum queues whose delivery limit is lifted.
    lifted_limits: u64,
    /// The queues whose messages are not moved.
    left: Vec<LeftQueue>,
}

#[derive(Debug, Serialize)]
struct LeftQueue {
    vhost: String,
    queue: String,
    messages: Option<u64>,
    reason: &'static str,
}

const LEFT_COLUMNS: &[Column<LeftQueue>] = &[
    ("VHOST", |queue| escape_line(&queue.vhost)),
    ("QUEUE", |queue| escape_line(&queue.queue)),
    ("MESSAGES", |queue| queue.messages.map_or("?".to_owned(), |messages| messages.to_string())),
    ("REASON", |queue| queue.reason.to_owned()),
];

impl Plan {
    pub(super) fn new(source: &Source) -> Self {
        const MQTT_WARNING: &str = "MQTT sessions and retained messages are not moved, so move each device together with its \
             publishers. A dot in an MQTT name becomes a slash in Quorate's routing key, so correct the bindings and permissions \
             for names such as spBv1.0";

        let warnings = Vec::from_iter(source.serves_mqtt.then(|| MQTT_WARNING.to_owned()));
        Self { source: source.amqp.public(), finishes: source.is_finishing, warnings, ..Self::default() }
    }

    pub(super) fn add_host(&mut self, source: &Source, vhost: &str, snapshot: &HostSnapshot) {
        let mut unseen = Vec::new();

        for queue in &snapshot.queues {
            let is_forced = source.forced.contains(&queue.name);
            let obstacle = Obstacle::of(queue, is_forced);
            let is_delayed = is_delay_queue(queue) && !is_forced;

            let delay = is_delayed.then_some("a delay queue: its messages move when they have expired");
            if let Some(reason) = obstacle.map(Obstacle::advice).or(delay) {
                let name = queue.name.clone();
                self.left.push(LeftQueue {
                    vhost: vhost.to_owned(),
                    queue: name,
                    messages: queue.messages,
                    reason,
                });
            }

            if obstacle.is_none() {
                let is_unseen = delays::may_delay(queue) && delays::look_changes_order(queue);
                unseen.extend((is_unseen && !is_delayed && !is_forced).then_some(queue.name.as_str()));

                self.queues += 1;
                self.messages = self.messages.saturating_add(queue.messages.unwrap_or(0));
                self.lifted_limits += u64::from(delivery_limits::needs_lifting(queue));
            }
        }

        if !unseen.is_empty() {
            self.warnings.push(format!(
                "a look would change the order of {} in {vhost}, so --finish moves their messages at once. If these wait for \
                 their own time to live, first let them expire, or their delay starts again",
                join_some(&unseen)
            ));
        }
        if snapshot.delayed > 0 {
            let messages = counted(snapshot.delayed, "message");
            self.warnings.push(format!(
                "the delayed exchanges of {vhost} hold {messages}, which move when they are due"
            ));
        }
    }

    /// Names the quorum queues in which `basic.nack` would begin to count towards a delivery limit.
    pub(super) fn warn_of_counted_nacks(&mut self, vhost: &str, snapshot: &HostSnapshot) {
        let queues =
            snapshot.queues.iter().filter(|queue| queue.is_quorum() && !queue.has("delayed-retry-type"));
        let names = Vec::from_iter(queues.map(|queue| queue.name.as_str()));

        if !names.is_empty() {
            self.warnings.push(format!(
                "unlike in this RabbitMQ, basic.nack will count towards the delivery limit of {} in {vhost}. \
                 To keep RabbitMQ's rule, set delayed-retry-type to disabled in Quorate",
                join_some(&names)
            ));
        }
    }

    /// Names the users that Quorate already has, and to which an import of `file` gives permissions.
    pub(super) fn warn_of_existing_users(&mut self, file: &Json) {
        let names = Vec::from_iter(existing_users_with_permissions(file));

        if !names.is_empty() {
            self.warnings.push(format!(
                "these users exist in both brokers, keep their passwords in Quorate, and get their permissions from RabbitMQ: {}",
                join_some(&names)
            ));
        }
    }

    pub(super) fn text(&self) -> String {
        let pace = if self.finishes {
            "at once, and end the migration"
        } else {
            "when consumers in Quorate need them"
        };
        let mut sections = vec![format!(
            "1. Import the definitions: {}.\n\
             2. Lift the delivery limits of {} on RabbitMQ, and of later ones, until the migration ends.\n\
             3. Move the messages of {} from {} {pace}. RabbitMQ has {} in them.",
            summarize(&self.import),
            counted(self.lifted_limits, "quorum queue"),
            counted(self.queues, "queue"),
            self.source,
            counted(self.messages, "message"),
        )];

        sections.extend(exceptions(&self.import));
        if !self.left.is_empty() {
            sections.push(format!("These queues are not drained:\n{}", table_of(LEFT_COLUMNS, &self.left)));
        }
        sections.extend(unchecked::section(&self.unchecked));
        sections.extend(self.warnings.iter().map(|warning| format!("warning: {}", escape_line(warning))));

        sections.join("\n\n") + "\n"
    }
}

fn join_some(names: &[&str]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, others @ [_, ..])) => format!("{} and {} more", named.join(", "), others.len()),
        _ => names.join(", "),
    }
}

/// Counts the new objects by kind.
fn summarize(objects: &[v1::ImportedObject]) -> String {
    let mut created: BTreeMap<&str, u64> = BTreeMap::new();
    for object in objects.iter().filter(|object| object.action == "create") {
        *created.entry(&object.kind).or_default() += 1;
    }

    let counts: Vec<String> = created.into_iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
    if counts.is_empty() { "nothing is new".to_owned() } else { counts.join(", ") }
}

/// A table of the objects that an import changes or skips, if there are any.
pub(super) fn exceptions(objects: &[v1::ImportedObject]) -> Option<String> {
    let exceptions: Vec<_> =
        objects.iter().filter(|object| object.action != "create" || !object.detail.is_empty()).collect();

    (!exceptions.is_empty()).then(|| table_of(crate::commands::transfer::definitions::COLUMNS, exceptions))
}
