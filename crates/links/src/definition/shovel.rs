//! The definition of a shovel, with RabbitMQ's keys (<https://www.rabbitmq.com/docs/shovel-dynamic>).

use super::fields::{Fields, invalid};
use super::uri::AmqpUri;
use quorate_amqp::IncomingMessage;
use quorate_amqp::codec::method::QueueDeclare;
use quorate_amqp::codec::{Properties, TableBuilder};
use quorate_amqp::topology::QueueDeclaration;
use quorate_broker::LinkSummary;
use quorate_topology::PublishRules;
use quorate_types::{QueueName, Refusal};
use serde_json::{Map, Value as Json};
use std::time::Duration;

/// RabbitMQ's default for `reconnect-delay`.
const RECONNECT_DELAY_DEFAULT: Duration = Duration::from_secs(5);
const RECONNECT_DELAY_MAX_S: u64 = 24 * 3600;

/// Keys of older versions of RabbitMQ, and their current names.
const OLD_KEYS: [(&str, &str); 5] = [
    ("prefetch-count", "src-prefetch-count"),
    ("delete-after", "src-delete-after"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("add-timestamp-header", "dest-add-timestamp-header"),
    ("publish-properties", "dest-publish-properties"),
];

/// Moves messages from a queue or an exchange to a queue or an exchange.
#[derive(Clone, PartialEq)]
pub(crate) struct Shovel {
    pub(crate) source: Source,
    pub(crate) destination: Destination,
    pub(crate) delete_after: DeleteAfter,
    /// The longest pause between two attempts.
    pub(crate) reconnect_delay: Duration,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Source {
    /// The nodes of one cluster. Never empty.
    pub(crate) uris: Vec<AmqpUri>,
    pub(crate) kind: SourceKind,
    /// For the queue, if the link declares it.
    pub(crate) queue_arguments: Map<String, Json>,
    /// Whether the link must not declare a missing queue.
    pub(crate) is_predeclared: bool,
    /// Whether a missing queue is declared without the flag `durable`.
    pub(crate) is_transient: bool,
    pub(crate) consumer_arguments: Map<String, Json>,
    pub(crate) consumer_name: Option<String>,
    /// The most unacked messages.
    pub(crate) prefetch: Option<u16>,
    /// The link consumes only while its destination, a local queue, has consumers and few ready messages.
    pub(crate) on_demand: bool,
    /// A move finishes at the first message that has this position or a later one.
    pub(crate) end: Option<u64>,
}

#[derive(Clone, PartialEq)]
pub(crate) enum SourceKind {
    Queue(String),
    /// The link binds a durable queue of its own, so that it loses nothing during an outage.
    Exchange {
        name: String,
        key: String,
    },
}

#[derive(Clone, PartialEq)]
pub(crate) struct Destination {
    /// The nodes of one cluster. Never empty.
    pub(crate) uris: Vec<AmqpUri>,
    pub(crate) kind: DestinationKind,
    /// For the queue, if the link declares it.
    pub(crate) queue_arguments: Map<String, Json>,
    /// Whether the link must not declare a missing queue.
    pub(crate) is_predeclared: bool,
    /// Consumers of the queue see the original exchange and routing key.
    pub(crate) keeps_address: bool,
    /// The link is blocked if an exchange would discard a message, or a full queue would evict one.
    pub(crate) must_store: bool,
    pub(crate) clears_user_id: bool,
    pub(crate) adds_forward_headers: bool,
    pub(crate) adds_timestamp_header: bool,
    /// For a federated exchange, describes the upstream in the header `x-received-from`. A message that has this header has made
    /// its hop, and is skipped.
    pub(crate) received_from: Option<Map<String, Json>>,
    /// The properties that are set on each message.
    pub(crate) properties: Map<String, Json>,
}

#[derive(Clone, PartialEq)]
pub(crate) enum DestinationKind {
    Queue(String),
    /// `None` stands for the exchange or the key of each message.
    Exchange {
        name: Option<String>,
        key: Option<String>,
    },
}

/// When a shovel deletes itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DeleteAfter {
    #[default]
    Never,
    /// After as many messages as the source had at the start, or when the source is empty.
    QueueLength,
    Count(u64),
}

impl Shovel {
    pub(crate) fn new(source: Source, destination: Destination) -> Self {
        Self {
            source,
            destination,
            delete_after: DeleteAfter::Never,
            reconnect_delay: RECONNECT_DELAY_DEFAULT,
        }
    }

    pub(crate) fn parse(mut fields: Fields) -> Result<Self, Refusal> {
        OLD_KEYS.into_iter().for_each(|(old, new)| fields.rename(old, new));
        check_protocol(&mut fields, "src-protocol")?;
        check_protocol(&mut fields, "dest-protocol")?;

        let reconnect_delay = parse_retries(&mut fields)?;

        let mut shovel = Self::new(Source::parse(&mut fields)?, Destination::parse(&mut fields)?);
        shovel.delete_after = DeleteAfter::parse(fields.take("src-delete-after"))?;
        shovel.reconnect_delay = reconnect_delay;
        fields.finish()?;

        let is_local = shovel.destination.uris.iter().all(|uri| uri.remote.is_none());
        let has_local_queue = is_local && shovel.destination.queue().is_some();
        if shovel.source.on_demand && (!has_local_queue || shovel.delete_after != DeleteAfter::Never) {
            return Err(invalid("src-on-demand", "needs a local dest-queue, and no src-delete-after"));
        }
        if shovel.returns_messages_forever() {
            return Err(Refusal::invalid(
                "the shovel would publish each message to its own source again: give it dest-queue, or another exchange or key",
            ));
        }
        Ok(shovel)
    }

    /// Whether each message gets the exchange and the key that have led it to the source. Each round would also add a copy to the
    /// other queues of that exchange.
    fn returns_messages_forever(&self) -> bool {
        let DestinationKind::Exchange { name, key: None } = &self.destination.kind else { return false };
        let keeps_exchange = match &self.source.kind {
            SourceKind::Queue(_) => name.is_none(),
            SourceKind::Exchange { name: source, .. } => name.as_ref().is_none_or(|name| name == source),
        };

        keeps_exchange && self.is_atomic() && self.delete_after == DeleteAfter::Never
    }

    /// Whether a full queue makes the link wait, instead of evicting its oldest messages.
    pub(crate) fn forbids_eviction(&self) -> bool {
        self.source.on_demand || self.destination.must_store
    }

    /// Whether both ends are in the same local virtual host, so that one transaction can ack and publish.
    pub(crate) fn is_atomic(&self) -> bool {
        let mut uris = self.source.uris.iter().chain(&self.destination.uris);
        uris.all(|uri| uri.remote.is_none() && Some(uri) == self.source.uris.first())
    }

    pub(crate) fn summary(&self) -> LinkSummary {
        let source = match &self.source.kind {
            SourceKind::Queue(name) => format!("queue {name}"),
            SourceKind::Exchange { name, .. } => format!("exchange {name}"),
        };
        let destination = match &self.destination.kind {
            DestinationKind::Queue(name) => format!("queue {name}"),
            DestinationKind::Exchange { name: Some(name), .. } => format!("exchange {name}"),
            DestinationKind::Exchange { name: None, .. } => "the exchange of each message".to_owned(),
        };

        let local_source = self.source.uris.iter().find(|uri| uri.remote.is_none());
        let source_queue =
            if let SourceKind::Queue(name) = &self.source.kind { Some(name.clone()) } else { None };

        let mut summary = LinkSummary {
            source: with_server(source, &self.source.uris),
            destination: with_server(destination, &self.destination.uris),
            source_vhost: local_source.map(|uri| uri.virtual_host.clone()),
            owns_queue: source_queue.is_none(),
            source_queue,
            ..LinkSummary::default()
        };
        for uri in self.source.uris.iter().chain(&self.destination.uris) {
            summary.uses_secrets |= uri.uses_secrets();
            match &uri.remote {
                Some(remote) => summary.endpoints.push(remote.endpoint.clone()),
                None => summary.vhosts.push(uri.virtual_host.clone()),
            }
        }
        summary
    }
}

impl Source {
    pub(crate) fn new(uris: Vec<AmqpUri>, kind: SourceKind) -> Self {
        Self {
            uris,
            kind,
            queue_arguments: Map::new(),
            is_predeclared: false,
            is_transient: false,
            consumer_arguments: Map::new(),
            consumer_name: None,
            prefetch: None,
            on_demand: false,
            end: None,
        }
    }

    /// Whether a message at this position must stay in the source.
    pub(crate) fn excludes(&self, position: u64) -> bool {
        self.end.is_some_and(|end| position >= end)
    }

    fn parse(fields: &mut Fields) -> Result<Self, Refusal> {
        let uris = AmqpUri::parse_list(fields, "src-uri")?;
        let key = fields.name("src-exchange-key")?.unwrap_or_default();
        let kind = match (non_empty(fields, "src-queue")?, non_empty(fields, "src-exchange")?) {
            (Some(queue), None) => SourceKind::Queue(queue),
            (None, Some(name)) => SourceKind::Exchange { name, key },
            _ => return Err(Refusal::invalid("a shovel needs exactly one of src-queue and src-exchange")),
        };

        let source = Self {
            queue_arguments: fields.object("src-queue-args")?,
            is_predeclared: fields.flag("src-predeclared")?,
            consumer_arguments: fields.object("src-consumer-args")?,
            consumer_name: non_empty(fields, "src-consumer-name")?,
            prefetch: parse_prefetch(fields, "src-prefetch-count")?,
            on_demand: fields.flag("src-on-demand")?,
            ..Self::new(uris, kind)
        };

        let is_stream = source.queue_arguments.get("x-queue-type").is_some_and(|name| name == "stream");
        if is_stream || source.consumer_arguments.contains_key("x-stream-offset") {
            return Err(Refusal::invalid(
                "a stream cannot be the source: it does not remember which messages were moved",
            ));
        }
        if let SourceKind::Queue(queue) = &source.kind {
            check_queue_arguments("src-queue-args", &source.uris, queue, &source.queue_arguments)?;
        }
        Ok(source)
    }
}

impl Destination {
    pub(crate) fn new(uris: Vec<AmqpUri>, kind: DestinationKind) -> Self {
        Self {
            uris,
            kind,
            queue_arguments: Map::new(),
            is_predeclared: false,
            keeps_address: false,
            must_store: false,
            clears_user_id: false,
            adds_forward_headers: false,
            adds_timestamp_header: false,
            received_from: None,
            properties: Map::new(),
        }
    }

    pub(crate) fn queue(&self) -> Option<&str> {
        match &self.kind {
            DestinationKind::Queue(name) => Some(name),
            DestinationKind::Exchange { .. } => None,
        }
    }

    /// Whether a message that reaches no queue is only counted. Otherwise it blocks the link.
    pub(crate) fn may_discard(&self) -> bool {
        self.queue().is_none() && !self.must_store
    }

    fn parse(fields: &mut Fields) -> Result<Self, Refusal> {
        let uris = AmqpUri::parse_list(fields, "dest-uri")?;
        let name = fields.name("dest-exchange")?;
        let key = fields.name("dest-exchange-key")?;
        let kind = match non_empty(fields, "dest-queue")? {
            None => DestinationKind::Exchange { name, key },
            Some(queue) if name.is_none_or(|name| name.is_empty()) => DestinationKind::Queue(queue),
            Some(_) => {
                return Err(Refusal::invalid("a shovel can have only one of dest-queue and dest-exchange"));
            }
        };

        let destination = Self {
            queue_arguments: fields.object("dest-queue-args")?,
            is_predeclared: fields.flag("dest-predeclared")?,
            keeps_address: fields.flag("dest-keep-address")?,
            must_store: fields.flag("dest-must-store")?,
            clears_user_id: fields.flag("dest-clear-user-id")?,
            adds_forward_headers: fields.flag("dest-add-forward-headers")?,
            adds_timestamp_header: fields.flag("dest-add-timestamp-header")?,
            properties: check_properties(fields.object("dest-publish-properties")?)?,
            ..Self::new(uris, kind)
        };

        if destination.keeps_address && destination.queue().is_none() {
            return Err(invalid("dest-keep-address", "needs dest-queue"));
        }
        if let Some(queue) = destination.queue() {
            check_queue_arguments("dest-queue-args", &destination.uris, queue, &destination.queue_arguments)?;
        }
        Ok(destination)
    }
}

impl DeleteAfter {
    fn parse(value: Option<Json>) -> Result<Self, Refusal> {
        let Some(value) = value else { return Ok(Self::Never) };

        let parsed = match value.as_str() {
            Some("never") => Some(Self::Never),
            Some("queue-length") => Some(Self::QueueLength),
            Some(text) => text.parse().ok().map(Self::Count),
            None => value.as_u64().map(Self::Count),
        };
        parsed
            .ok_or_else(|| invalid("src-delete-after", "must be never, queue-length or a number of messages"))
    }
}

/// Checks `ack-mode`, and returns `reconnect-delay`. Every mode acts as `on-confirm`, because the others lose messages.
pub(crate) fn parse_retries(fields: &mut Fields) -> Result<Duration, Refusal> {
    if fields.text("ack-mode")?.is_some_and(|mode| !["on-confirm", "on-publish", "no-ack"].contains(&&*mode))
    {
        return Err(invalid("ack-mode", "must be on-confirm, on-publish or no-ack"));
    }

    let seconds = fields.number("reconnect-delay", 0..=RECONNECT_DELAY_MAX_S)?.filter(|seconds| *seconds > 0);
    Ok(seconds.map_or(RECONNECT_DELAY_DEFAULT, Duration::from_secs))
}

/// 0 stands for the default, because a link never holds an unlimited number of messages.
pub(crate) fn parse_prefetch(fields: &mut Fields, key: &str) -> Result<Option<u16>, Refusal> {
    let count = fields.number(key, 0..=u16::MAX.into())?.filter(|count| *count > 0);

    Ok(count.and_then(|count| count.try_into().ok()))
}

fn check_protocol(fields: &mut Fields, key: &str) -> Result<(), Refusal> {
    match fields.text(key)?.as_deref() {
        None | Some("amqp091" | "local") => Ok(()),
        Some("amqp10") => {
            Err(invalid(key, "cannot be amqp10, because shovels do not speak AMQP 1.0: use amqp091"))
        }
        Some(_) => Err(invalid(key, "must be amqp091 or local")),
    }
}

fn check_properties(properties: Map<String, Json>) -> Result<Map<String, Json>, Refusal> {
    let mut fields = Fields::new(&Json::Object(properties.clone()))?;

    for (name, _) in Properties::default().texts_mut() {
        fields.name(name)?;
    }
    fields.number("delivery_mode", 1..=2)?;
    fields.number("priority", 0..=u8::MAX.into())?;
    fields.number("timestamp", 0..=u64::MAX)?;

    fields.finish()?;

    let expiration = properties.get("expiration").and_then(Json::as_str).map(str::as_bytes);
    let message = IncomingMessage {
        routing_key: b"",
        properties: Properties { expiration, ..Properties::default() },
        body_bytes: 0,
    };
    message.options(PublishRules::default()).map_err(|exception| Refusal::invalid(exception.text))?;

    Ok(properties)
}

/// Checks the arguments for a queue in this cluster. Another broker may accept other arguments.
fn check_queue_arguments(
    key: &str,
    uris: &[AmqpUri],
    queue: &str,
    arguments: &Map<String, Json>,
) -> Result<(), Refusal> {
    let Some(local) = uris.iter().find(|uri| uri.remote.is_none()) else { return Ok(()) };
    let name = QueueName::parse(queue).map_err(Refusal::invalid)?;

    let arguments = TableBuilder::from_json(arguments);
    let method = QueueDeclare {
        queue: queue.as_bytes(),
        durable: true,
        arguments: arguments.table(),
        ..Default::default()
    };
    let checked = QueueDeclaration::parse(name, &method, &local.virtual_host).map(drop);

    checked.map_err(|exception| invalid(key, format_args!("is invalid: {}", exception.text)))
}

/// Forms send an empty text for a field that was left blank.
fn non_empty(fields: &mut Fields, key: &str) -> Result<Option<String>, Refusal> {
    Ok(fields.name(key)?.filter(|name| !name.is_empty()))
}

fn with_server(object: String, uris: &[AmqpUri]) -> String {
    match uris.iter().find(|uri| uri.remote.is_some()) {
        Some(uri) => format!("{object} at {uri}"),
        None => object,
    }
}
