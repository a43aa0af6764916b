//! Translates the objects of one virtual host into the topics, queues and routes that a shard should have.

use super::fields::Fields;
use super::file::{NATIVE_QUEUES, Part};
use super::native;
use super::objects::{arguments_of, exchange_method, queue_method};
use super::steps::{Object, Report};
use crate::admin::topology::listing::catalog::Catalog;
use crate::data::host_settings::{HostSettings, NewObject};
use quorate_amqp::topology::{
    Binding, DEFAULT_EXCHANGE, Destination, ExchangeDeclaration, ExchangeKind, QueueDeclaration, Route,
    StreamDeclaration, is_reserved, is_stream_topic, stream_topic,
};
use quorate_machine::{Annotations, QueueConfig, TopicConfig};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{QueueName, Refusal, TopicName};
use quorate_wire as wire;
use std::collections::BTreeMap;

const RESERVED: &str = "only the server creates names that begin with amq.";

/// A topic or queue that the file asks for.
pub(super) struct WantedObject<C> {
    /// `None` for a standard exchange, which the report does not mention.
    pub(super) object: Option<Object>,
    pub(super) new: NewObject<C>,
    /// Whether the file has the settings themselves, so that an existing object is changed to match them.
    pub(super) has_settings: bool,
}

/// The contents that the file asks for in one virtual host.
pub(super) struct Wanted<'a> {
    virtual_host: &'a str,
    /// The existing objects of each shard.
    catalogs: &'a [Catalog],
    /// The policies after the import.
    settings: &'a HostSettings,
    pub(super) topics: BTreeMap<TopicName, WantedObject<TopicConfig>>,
    pub(super) queues: BTreeMap<QueueName, WantedObject<QueueConfig>>,
    /// By source and route.
    pub(super) routes: BTreeMap<(TopicName, Route), Object>,
}

impl<'a> Wanted<'a> {
    pub(super) fn new(virtual_host: &'a str, catalogs: &'a [Catalog], settings: &'a HostSettings) -> Self {
        Self {
            virtual_host,
            catalogs,
            settings,
            topics: BTreeMap::new(),
            queues: BTreeMap::new(),
            routes: BTreeMap::new(),
        }
    }

    pub(super) fn add_standard_exchanges(&mut self) {
        for exchange in ExchangeDeclaration::standard() {
            self.declare_topic(None, exchange.name.clone(), exchange.config(), exchange.annotations());
        }
    }

    /// Adds the valid objects, and reports the others. Settings refer to declarations, and bindings to both.
    pub(super) async fn add_all(&mut self, part: &Part<'_>, report: &mut Report) {
        let lists = [
            ("exchanges", "exchange"),
            ("queues", "queue"),
            ("topics", "topic"),
            (NATIVE_QUEUES, "queue"),
            ("bindings", "binding"),
            ("queue_bindings", "binding"),
            ("topic_bindings", "binding"),
        ];

        for (list, kind) in lists {
            for fields in part.list(list) {
                let object = Object::new(kind, self.virtual_host, name_in_report(list, fields));
                if kind != "exchange"
                    && [fields.label("name"), fields.label("destination")].into_iter().any(is_reserved_queue)
                {
                    report.skip_harmless(
                        object,
                        "it belongs to an MQTT session, which its client creates again",
                    );
                    continue;
                }
                let added = self.add(list, fields, object.clone());

                match added {
                    Err(refusal) if is_server_named(fields) => report.skip_harmless(object, refusal.message),
                    Err(refusal) => report.skip(object, refusal.message),
                    Ok(()) => {}
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Adds an object of one of the file's lists.
    pub(super) fn add(&mut self, list: &str, fields: Fields<'_>, object: Object) -> Result<(), Refusal> {
        let (source, route) = match list {
            "topics" => return self.add_topic(fields, object),
            NATIVE_QUEUES => return self.add_native_queue(fields, object),
            "queue_bindings" => native::parse_queue_binding(fields)?,
            "topic_bindings" => native::parse_topic_binding(fields)?,
            _ if self.catalogs.len() > 1 => {
                return Err(Refusal::invalid("its virtual host has several shards, and AMQP needs one"));
            }
            "exchanges" => return self.add_exchange(fields, object),
            "queues" => return self.add_queue(fields, object),
            // Every queue has this binding without a declaration.
            _ if fields.text("source")?.is_empty()
                && fields.get("routing_key") == fields.get("destination") =>
            {
                return Ok(());
            }
            _ => self.parse_binding(fields)?,
        };

        self.find_topic(&source)?;
        match &route {
            Route::ToTopic(topic, _) => self.find_topic(topic).map(drop)?,
            Route::ToQueue(name, _) if self.has_queue(name) => {}
            Route::ToQueue(name, _) => {
                return Err(Refusal::invalid(format!("queue {name} does not exist")));
            }
        }

        self.routes.insert((source, route), object);
        Ok(())
    }

    /// The settings and annotations of a topic that exists or will be created.
    pub(super) fn find_topic(&self, name: &TopicName) -> Result<(&TopicConfig, &Annotations), Refusal> {
        let existing = self
            .catalogs
            .iter()
            .find_map(|catalog| catalog.topics.get(name))
            .map(|topic| (&topic.config, &topic.annotations));
        let wanted = self.topics.get(name).map(|topic| (&topic.new.config, &topic.new.annotations));

        existing.or(wanted).ok_or_else(|| Refusal::invalid(format!("exchange {name} does not exist")))
    }

    /// Translates a binding of RabbitMQ's format.
    pub(super) fn parse_binding(&self, fields: Fields<'_>) -> Result<(TopicName, Route), Refusal> {
        let source = parse_exchange_name(fields.text("source")?)?;
        let destination = match fields.optional_text("destination_type")?.unwrap_or("queue") {
            "queue" => Destination::Queue(wire::queue(fields.text("destination")?)?),
            "exchange" => Destination::Exchange(parse_exchange_name(fields.text("destination")?)?),
            _ => return Err(Refusal::invalid("destination_type must be queue or exchange")),
        };
        let key = fields.optional_text("routing_key")?.unwrap_or_default().to_owned();

        let (_, annotations) = self.find_topic(&source)?;
        let binding = Binding::new(source, destination, key, arguments_of(fields)?.table());
        let selector = binding.selector(ExchangeKind::of(annotations)).map_err(Refusal::invalid)?;

        let route = match binding.destination {
            Destination::Queue(queue) => match self.find_stream(&queue) {
                Some(topic) => Route::ToTopic(topic, selector),
                None => Route::ToQueue(queue, selector),
            },
            Destination::Exchange(exchange) => Route::ToTopic(exchange, selector),
        };
        Ok((binding.source, route))
    }

    fn add_exchange(&mut self, fields: Fields<'_>, object: Object) -> Result<(), Refusal> {
        let arguments = arguments_of(fields)?;
        let method = exchange_method(fields.text("name")?, fields, &arguments)?;
        let exchange = ExchangeDeclaration::parse(&method, self.virtual_host).map_err(Refusal::invalid)?;

        match self.find_topic(&exchange.name) {
            Ok((config, annotations)) => {
                exchange.check_equivalent(config, annotations, self.virtual_host).map_err(Refusal::invalid)?
            }
            Err(_) if is_reserved(exchange.name.as_str()) => return Err(Refusal::invalid(RESERVED)),
            Err(_) => {}
        }

        self.declare_topic(Some(object), exchange.name.clone(), exchange.config(), exchange.annotations());
        Ok(())
    }

    fn add_queue(&mut self, fields: Fields<'_>, object: Object) -> Result<(), Refusal> {
        let name = wire::queue(fields.text("name")?)?;
        if is_reserved(name.as_str()) {
            return Err(Refusal::invalid(RESERVED));
        }

        let arguments = arguments_of(fields)?;
        let method = queue_method(name.as_str(), fields, &arguments)?;
        if StreamDeclaration::is_requested(&method) {
            let stream = StreamDeclaration::parse(name.clone(), &method, self.virtual_host)
                .map_err(Refusal::invalid)?;
            return self.add_stream(&stream, object);
        }

        let queue =
            QueueDeclaration::parse(name.clone(), &method, self.virtual_host).map_err(Refusal::invalid)?;
        if self.find_stream(&name).is_some() {
            return Err(Refusal::invalid(queue.differs_from_stream(self.virtual_host)));
        }
        if let Some((config, annotations)) = self.find_queue(&name) {
            queue.check_equivalent(config, annotations, None, self.virtual_host).map_err(Refusal::invalid)?;
        }

        let new = self.settings.new_queue(&name, queue.config(None), queue.annotations());
        self.queues.entry(name).or_insert(WantedObject { object: Some(object), new, has_settings: false });
        Ok(())
    }

    fn add_stream(&mut self, stream: &StreamDeclaration, object: Object) -> Result<(), Refusal> {
        if let Some((_, annotations)) = self.find_queue(&stream.name) {
            return Err(Refusal::invalid(stream.differs_from_queue(annotations, self.virtual_host)));
        }
        if let Ok((_, annotations)) = self.find_topic(&stream.topic) {
            stream.check_equivalent(annotations, self.virtual_host).map_err(Refusal::invalid)?;
        }

        self.declare_topic(Some(object), stream.topic.clone(), stream.config.clone(), stream.annotations());
        Ok(())
    }

    fn declare_topic(
        &mut self,
        object: Option<Object>,
        name: TopicName,
        config: TopicConfig,
        annotations: Annotations,
    ) {
        let new = self.settings.new_topic(&name, config, annotations);

        self.topics.entry(name).or_insert(WantedObject { object, new, has_settings: false });
    }

    fn add_topic(&mut self, fields: Fields<'_>, object: Object) -> Result<(), Refusal> {
        let name = wire::topic(fields.text("name")?)?;
        let new = native::parse_topic(fields)?;

        let fixed = |config: &TopicConfig| (config.routing, config.spread_by_key);
        if self.find_topic(&name).is_ok_and(|(config, _)| fixed(config) != fixed(&new.config)) {
            return Err(Refusal::invalid("routing and spread_by_key of an existing topic cannot be changed"));
        }

        let declared = self.topics.remove(&name);
        self.topics.insert(name, with_settings(declared, new, object));
        Ok(())
    }

    fn add_native_queue(&mut self, fields: Fields<'_>, object: Object) -> Result<(), Refusal> {
        let name = wire::queue(fields.text("name")?)?;
        let new = native::parse_queue(fields)?;

        let fixed = |config: &QueueConfig| (config.kind, config.priority_max);
        let existing = self.catalogs.iter().find_map(|catalog| catalog.queues.get(&name));
        if existing.is_some_and(|existing| fixed(&existing.config) != fixed(&new.config)) {
            return Err(Refusal::invalid("kind and priority_max of an existing queue cannot be changed"));
        }

        let declared = self.queues.remove(&name);
        self.queues.insert(name, with_settings(declared, new, object));
        Ok(())
    }

    fn find_queue(&self, name: &QueueName) -> Option<(&QueueConfig, &Annotations)> {
        let existing = self
            .catalogs
            .iter()
            .find_map(|catalog| catalog.queues.get(name))
            .map(|queue| (&queue.config, &queue.annotations));

        existing.or(self.queues.get(name).map(|queue| (&queue.new.config, &queue.new.annotations)))
    }

    fn has_queue(&self, name: &QueueName) -> bool {
        self.find_queue(name).is_some()
    }

    fn find_stream(&self, name: &QueueName) -> Option<TopicName> {
        stream_topic(name).filter(|topic| self.find_topic(topic).is_ok())
    }
}

/// An object with the given settings. It keeps its AMQP declaration, if the file has one.
fn with_settings<C>(
    declared: Option<WantedObject<C>>,
    mut new: NewObject<C>,
    object: Object,
) -> WantedObject<C> {
    for (key, value) in declared.iter().flat_map(|declared| declared.new.annotations.iter()) {
        new.annotations.insert(key, value);
    }

    WantedObject {
        object: declared.and_then(|declared| declared.object).or(Some(object)),
        new,
        has_settings: true,
    }
}

fn parse_exchange_name(name: &str) -> Result<TopicName, Refusal> {
    if name.is_empty() || name == DEFAULT_EXCHANGE || is_stream_topic(name) {
        return Err(Refusal::invalid("the default exchange cannot have bindings"));
    }

    wire::topic(name)
}

fn name_in_report(list: &str, fields: Fields<'_>) -> String {
    let names = match list {
        "bindings" => ["source", "destination", "routing_key"],
        "queue_bindings" => ["topic", "queue", "filter"],
        "topic_bindings" => ["from", "to", "filter"],
        _ => return fields.label("name").to_owned(),
    };
    let [source, destination, key] = names.map(|name| fields.label(name));

    format!("{source} to {destination} with {key:?}")
}

/// Whether an object exists only in the server that has exported it, or is a binding of such an object.
fn is_server_named(fields: Fields<'_>) -> bool {
    let is_standard = |name| ExchangeDeclaration::standard().any(|exchange| exchange.name.as_str() == name);
    let ends = [fields.label("source"), fields.label("destination")];

    is_reserved(fields.label("name")) || ends.into_iter().any(|name| is_reserved(name) && !is_standard(name))
}
