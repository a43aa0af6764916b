//! The definitions of upstreams and their sets, with RabbitMQ's keys (<https://www.rabbitmq.com/docs/federation-reference>).

use crate::definition::fields::{Fields, invalid};
use crate::definition::shovel::{Destination, Shovel, Source, SourceKind, parse_prefetch, parse_retries};
use crate::definition::uri::AmqpUri;
use quorate_broker::LinkSummary;
use quorate_types::Refusal;
use serde_json::{Map, Value as Json};
use std::time::Duration;

/// Keys that tune RabbitMQ's own links.
const IGNORED_KEYS: [&str; 3] = ["bind-nowait", "channel-use-mode", "ha-policy"];

/// A quorum queue in RabbitMQ 4 drops a message after 20 reconnects, and RabbitMQ 3 does not accept -1 for no limit.
const DELIVERY_LIMIT: u32 = 1_000_000_000;

/// A broker from which federated objects receive messages.
pub(super) struct Upstream {
    /// The nodes of one cluster. Never empty.
    uris: Vec<AmqpUri>,
    pub(super) options: Options,
}

/// The keys that a member of a set can replace.
pub(super) struct Options {
    /// For the queue that the link of an exchange declares at the upstream.
    pub(super) queue_arguments: Map<String, Json>,
    /// Whether that queue stays when the link is deleted.
    pub(super) keeps_queue: bool,
    prefetch: Option<u16>,
    consumer_name: Option<String>,
    reconnect_delay: Duration,
    trusts_user_id: bool,
}

/// One entry of an upstream set.
pub(super) struct Member {
    pub(super) upstream: String,
    /// Replace the keys of the upstream.
    pub(super) overrides: Map<String, Json>,
}

/// Validates the row of an upstream.
pub(crate) fn summarize_upstream(json: &Json) -> Result<LinkSummary, Refusal> {
    let Upstream { uris, .. } = Upstream::parse(json, OWN_HOST)?;
    let local = uris.iter().filter(|uri| uri.remote.is_none());

    Ok(LinkSummary {
        source: uris.first().map(AmqpUri::to_string).unwrap_or_default(),
        destination: "federated queues and exchanges".to_owned(),
        endpoints: uris.iter().filter_map(|uri| Some(uri.remote.as_ref()?.endpoint.clone())).collect(),
        uses_secrets: uris.iter().any(AmqpUri::uses_secrets),
        vhosts: local.map(|uri| uri.virtual_host.clone()).filter(|host| host != OWN_HOST).collect(),
        owns_queue: true,
        ..LinkSummary::default()
    })
}

/// Validates the row of an upstream set. As in RabbitMQ, it may name upstreams that do not exist.
pub(crate) fn summarize_set(json: &Json) -> Result<LinkSummary, Refusal> {
    let entries = json.as_array().ok_or_else(|| Refusal::invalid("an upstream set must be a JSON list"))?;

    let mut names = Vec::new();
    for entry in entries {
        let mut fields = Fields::new(entry)?;
        names.push(fields.name("upstream")?.ok_or_else(|| invalid("upstream", "is missing"))?);
        Options::parse(fields)?;
    }

    Ok(LinkSummary {
        source: format!("upstreams {}", names.join(", ")),
        members: names,
        owns_queue: true,
        ..LinkSummary::default()
    })
}

/// Stands for the virtual host of an upstream where its name is unknown.
pub(crate) const OWN_HOST: &str = "";

impl Upstream {
    /// As in RabbitMQ, a URI without a path names the virtual host of the upstream, and not `/`.
    pub(super) fn parse(json: &Json, virtual_host: &str) -> Result<Self, Refusal> {
        let mut fields = Fields::new(json)?;

        Ok(Self {
            uris: AmqpUri::parse_list_in(&mut fields, "uri", virtual_host)?,
            options: Options::parse(fields)?,
        })
    }

    /// A shovel from a queue of the upstream.
    pub(super) fn shovel(&self, queue: String, destination: Destination) -> Shovel {
        let Options { prefetch, consumer_name, reconnect_delay, trusts_user_id, .. } = &self.options;
        let source = Source {
            prefetch: *prefetch,
            consumer_name: consumer_name.clone(),
            ..Source::new(self.uris.clone(), SourceKind::Queue(queue))
        };
        let destination =
            Destination { clears_user_id: !trusts_user_id, is_predeclared: true, ..destination };

        Shovel { reconnect_delay: *reconnect_delay, ..Shovel::new(source, destination) }
    }

    /// The scheme, host and port of the first node.
    pub(super) fn public_uri(&self) -> String {
        self.uris.first().map(AmqpUri::to_string).unwrap_or_default()
    }
}

impl Options {
    /// Only checks `queue` and `exchange`, because the name of a link depends on them even if its definition is invalid.
    fn parse(mut fields: Fields) -> Result<Self, Refusal> {
        fields.name("queue")?;
        fields.name("exchange")?;
        for key in IGNORED_KEYS {
            fields.take(key);
        }
        if fields.take("max-hops").is_some_and(|hops| hops != 1) {
            return Err(invalid(
                "max-hops",
                "must be 1: federate directly from each broker that has publishers",
            ));
        }

        let options = Self {
            queue_arguments: parse_queue_arguments(&mut fields)?,
            keeps_queue: match fields.text("resource-cleanup-mode")?.as_deref() {
                None | Some("default") => false,
                Some("never") => true,
                Some(_) => return Err(invalid("resource-cleanup-mode", "must be default or never")),
            },
            prefetch: parse_prefetch(&mut fields, "prefetch-count")?,
            consumer_name: fields.name("consumer-tag")?.filter(|tag| !tag.is_empty()),
            reconnect_delay: parse_retries(&mut fields)?,
            trusts_user_id: fields.flag("trust-user-id")?,
        };
        fields.finish().map(|()| options)
    }
}

impl Member {
    /// The members of a stored set. Their keys are checked after they are merged with the upstream.
    pub(super) fn list(set: &Json) -> Vec<Self> {
        let entries = set.as_array().into_iter().flatten().filter_map(Json::as_object).cloned();

        entries
            .filter_map(|mut overrides| {
                let upstream = overrides.remove("upstream")?.as_str()?.to_owned();
                // The owner of a set must not choose where another owner's upstream connects.
                overrides.remove("uri");
                Some(Self { upstream, overrides })
            })
            .collect()
    }
}

pub(crate) fn parse_queue_arguments(fields: &mut Fields) -> Result<Map<String, Json>, Refusal> {
    let mut arguments = Map::new();

    for (key, min) in [("expires", 1), ("message-ttl", 0)] {
        if let Some(milliseconds) = fields.number(key, min..=u32::MAX.into())? {
            arguments.insert(format!("x-{key}"), milliseconds.into());
        }
    }

    let queue_type = fields.text("queue-type")?.unwrap_or_else(|| "classic".to_owned());
    match queue_type.as_str() {
        "classic" => {}
        "quorum" => _ = arguments.insert("x-delivery-limit".to_owned(), DELIVERY_LIMIT.into()),
        _ => return Err(invalid("queue-type", "must be classic or quorum")),
    }
    arguments.insert("x-queue-type".to_owned(), queue_type.into());

    Ok(arguments)
}
