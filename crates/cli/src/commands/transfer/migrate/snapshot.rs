//! The queues and the clients of RabbitMQ at one moment.

use super::NAME_PREFIX;
use super::address::encode;
use super::api::Api;
use crate::output::failure::Failure;
use serde::Serialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;

const QUEUE_COLUMNS: &str = "vhost,name,type,exclusive,auto_delete,arguments,policy,operator_policy,effective_policy_definition,messages";
const EXCHANGE_COLUMNS: &str = "vhost,name,type,messages_delayed";
const CONNECTION_COLUMNS: &str = "vhost,user,peer_host,client_properties.connection_name";

/// How recent the figures of a snapshot are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    /// From RabbitMQ's statistics, which lag by 5 s or more.
    Statistics,
    /// From the queues themselves. It costs RabbitMQ more, and lacks the policies and the names of connections.
    Live,
}

/// The state of each virtual host, by name.
#[derive(Debug, Default)]
pub(super) struct Snapshot(BTreeMap<String, HostSnapshot>);

#[derive(Debug, Default)]
pub(super) struct HostSnapshot {
    pub(super) queues: Vec<SourceQueue>,
    /// The number of connections of each application.
    pub(super) applications: BTreeMap<Application, u64>,
    /// Number of connections that the links of the migration have opened.
    pub(super) link_connections: u64,
    /// Number of messages that wait in delayed message exchanges, on the node that has answered.
    pub(super) delayed: u64,
    pub(super) delayed_exchanges: Vec<DelayedExchange>,
}

#[derive(Debug)]
pub(super) struct DelayedExchange {
    pub(super) name: String,
    /// Whether the node that has answered has counted its own messages.
    pub(super) has_count: bool,
}

/// A client of RabbitMQ other than a link of the migration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Application {
    pub(super) user: String,
    pub(super) host: String,
    /// The name of its connection, if it has set one.
    pub(super) name: String,
}

/// A queue or a stream in RabbitMQ.
#[derive(Clone, Debug)]
pub(super) struct SourceQueue {
    pub(super) name: String,
    /// Number of ready and unacked messages. `None` if the queue is down, or too new to have statistics.
    pub(super) messages: Option<u64>,
    fields: Json,
}

impl Snapshot {
    /// Reads one virtual host, or all of them.
    pub(super) async fn fetch(api: &Api, only: Option<&str>, freshness: Freshness) -> Result<Self, Failure> {
        let scope = only.map(|host| format!("/{}", encode(host))).unwrap_or_default();
        let options = match freshness {
            Freshness::Statistics => "",
            Freshness::Live => "&disable_stats=true&enable_queue_totals=true",
        };

        // The list of one virtual host's connections is never live. No list is read in pages, which could skip an item.
        let connections = api.list(&format!("connections?columns={CONNECTION_COLUMNS}{options}")).await?;
        let exchanges = api.list(&format!("exchanges{scope}?columns={EXCHANGE_COLUMNS}{options}")).await?;
        let queues = api.list(&format!("queues{scope}?columns={QUEUE_COLUMNS}{options}")).await?;

        Ok(Self::new(queues, &exchanges, &connections))
    }

    pub(super) fn new(queues: Vec<Json>, exchanges: &[Json], connections: &[Json]) -> Self {
        let mut snapshot = Self::default();

        for queue in queues {
            snapshot.host_of(&queue).queues.push(SourceQueue::new(queue));
        }
        for exchange in exchanges {
            let host = snapshot.host_of(exchange);
            let count = exchange["messages_delayed"].as_u64();

            host.delayed = host.delayed.saturating_add(count.unwrap_or(0));
            if exchange["type"] == "x-delayed-message" {
                host.delayed_exchanges
                    .push(DelayedExchange { name: text(&exchange["name"]), has_count: count.is_some() });
            }
        }
        for connection in connections {
            let host = snapshot.host_of(connection);
            let name = text(&connection["client_properties"]["connection_name"]);

            if name.contains(NAME_PREFIX) {
                host.link_connections += 1;
            } else {
                let application = Application {
                    user: text(&connection["user"]),
                    host: text(&connection["peer_host"]),
                    name,
                };
                *host.applications.entry(application).or_default() += 1;
            }
        }

        snapshot
    }

    pub(super) fn take(&mut self, virtual_host: &str) -> HostSnapshot {
        self.0.remove(virtual_host).unwrap_or_default()
    }

    fn host_of(&mut self, object: &Json) -> &mut HostSnapshot {
        self.0.entry(text(&object["vhost"])).or_default()
    }
}

impl HostSnapshot {
    /// Whether no message waits for a consumer. The queues that stay behind do not count.
    pub(super) fn is_empty(&self) -> bool {
        self.delayed == 0 && self.queues.iter().all(|queue| queue.stays_behind() || queue.messages == Some(0))
    }
}

impl SourceQueue {
    pub(super) fn new(fields: Json) -> Self {
        Self { name: text(&fields["name"]), messages: fields["messages"].as_u64(), fields }
    }

    pub(super) fn is_stream(&self) -> bool {
        self.fields["type"] == "stream"
    }

    pub(super) fn is_mqtt_session(&self) -> bool {
        self.name.starts_with(quorate_types::mqtt::SESSION_PREFIX)
    }

    /// A stream keeps its messages after they are read, and a device that has moved does not return to its session.
    pub(super) fn stays_behind(&self) -> bool {
        self.is_stream() || self.is_mqtt_session()
    }

    pub(super) fn is_quorum(&self) -> bool {
        self.fields["type"] == "quorum"
    }

    /// Whether RabbitMQ deletes the queue when its client leaves.
    pub(super) fn is_temporary(&self) -> bool {
        self.fields["exclusive"] == true || self.fields["auto_delete"] == true
    }

    /// The name of the policy that applies. `field` is `policy` or `operator_policy`.
    pub(super) fn policy(&self, field: &str) -> Option<&str> {
        self.fields[field].as_str().filter(|name| !name.is_empty())
    }

    /// The argument for a key of a policy, or null.
    pub(super) fn argument(&self, key: &str) -> &Json {
        &self.fields["arguments"][format!("x-{key}")]
    }

    /// The value that the policies give to a key, or null.
    pub(super) fn policy_value(&self, key: &str) -> &Json {
        &self.fields["effective_policy_definition"][key]
    }

    /// Whether an argument or a policy sets a key.
    pub(super) fn has(&self, key: &str) -> bool {
        !self.argument(key).is_null() || !self.policy_value(key).is_null()
    }
}

/// The text of a field. Empty if the field is missing, or has another type.
pub(super) fn text(field: &Json) -> String {
    field.as_str().unwrap_or_default().to_owned()
}
