//! Translates the objects of one virtual host into the topics, queues and routes that it should have.

use super::fields::Fields;
use super::file::Part;
use super::identity::Object;
use super::native;
use super::objects::{arguments_of, parse_declaration};
use super::steps::Report;
use crate::admin::topology::listing::catalog::Catalog;
use crate::admin::topology::operations::checked;
use crate::vhost::host_settings::HostSettings;
use quorate_machine::Declare;
use quorate_machine::Entity;
use quorate_topology::{
    Binding, Declaration, Destination, Family, ObjectType, Owner, Route, Settings, TopicConfig, is_reserved,
    is_standard_exchange, is_stream_topic, stream_name, stream_topic, table,
};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{DEFAULT_EXCHANGE, QueueName, Refusal, TopicName};
use quorate_wire as wire;
use std::collections::BTreeMap;

/// A topic or queue that the file asks for.
pub(super) struct WantedObject {
    /// `None` for a standard exchange, which the report does not mention.
    pub(super) object: Option<Object>,
    pub(super) declare: Declare,
    /// Whether the entry has all settings, so that an existing object is changed to match it.
    pub(super) has_settings: bool,
}

/// The result of a valid entry.
enum Outcome {
    Added,
    /// The object exists, or an earlier entry declares it, with other arguments. As in RabbitMQ, it stays as it is.
    Conflict(Refusal),
}

/// The contents that the file asks for in one virtual host.
pub(super) struct Wanted<'a> {
    virtual_host: &'a str,
    /// The existing objects.
    catalog: &'a Catalog,
    /// The policies after the import.
    settings: &'a HostSettings,
    pub(super) objects: BTreeMap<Entity, WantedObject>,
    /// By source and route.
    pub(super) routes: BTreeMap<(TopicName, Route), Object>,
}

impl<'a> Wanted<'a> {
    pub(super) fn new(virtual_host: &'a str, catalog: &'a Catalog, settings: &'a HostSettings) -> Self {
        Self { virtual_host, catalog, settings, objects: BTreeMap::new(), routes: BTreeMap::new() }
    }

    /// Adds the valid objects, and reports the others.
    pub(super) async fn add_all(&mut self, part: &Part<'_>, report: &mut Report) {
        for list in ["exchanges", "queues", "bindings", "queue_bindings", "topic_bindings"] {
            for fields in part.list(list) {
                let object = Object::of(list, self.virtual_host, fields);
                if list != "exchanges"
                    && [fields.label("name"), fields.label("destination")].into_iter().any(is_reserved_queue)
                {
                    report.ignore(object, "it belongs to an MQTT session, which its client creates again");
                    continue;
                }

                match self.add(list, fields, object.clone()) {
                    Ok(Outcome::Added) => {}
                    Ok(Outcome::Conflict(refusal)) | Err(refusal) if belongs_to_server(fields) => {
                        report.ignore(object, refusal.message);
                    }
                    Ok(Outcome::Conflict(refusal)) => report.leave_different(object, refusal.message),
                    Err(refusal) => report.skip(object, refusal.message),
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Adds an object of one of the file's lists.
    fn add(&mut self, list: &str, fields: Fields<'_>, object: Object) -> Result<Outcome, Refusal> {
        let (source, route) = match list {
            "queue_bindings" => native::parse_queue_binding(fields)?,
            "topic_bindings" => native::parse_topic_binding(fields)?,
            "exchanges" => return self.add_object(Family::Topic, fields, object),
            "queues" => return self.add_object(Family::Queue, fields, object),
            // Every queue has this binding without a declaration.
            _ if fields.text("source")?.is_empty()
                && fields.get("routing_key") == fields.get("destination") =>
            {
                return Ok(Outcome::Added);
            }
            _ => {
                let binding = parse_binding(fields)?;
                (binding.source.clone(), self.route_of(binding)?)
            }
        };

        self.find_topic(&source)?;
        self.require(&destination_of(&route))?;

        self.routes.insert((source, route), object);
        Ok(Outcome::Added)
    }

    /// The configuration of a topic that exists or will be created.
    fn find_topic(&self, name: &TopicName) -> Result<TopicConfig, Refusal> {
        self.require(&entity_of_topic(name)).map(Declaration::topic_config)
    }

    fn route_of(&self, binding: Binding) -> Result<Route, Refusal> {
        let selector = binding.selector(self.find_topic(&binding.source)?.kind)?;

        Ok(match binding.destination {
            Destination::Exchange(exchange) => Route::ToTopic(exchange, selector),
            Destination::Queue(queue) => match stream_topic(&queue) {
                Some(topic) if self.require(&Entity::Queue(queue.clone()))?.is_stream() => {
                    Route::ToTopic(topic, selector)
                }
                _ => Route::ToQueue(queue, selector),
            },
        })
    }

    fn add_object(&mut self, family: Family, fields: Fields<'_>, object: Object) -> Result<Outcome, Refusal> {
        let mut declaration = parse_declaration(family, fields)?;
        let changes = Settings::from_json(family, &fields.map("settings")?)?;
        let changed = Declaration::new(&declaration.current.changed_by(&changes));
        changed.check(family)?;
        declaration.current = changed.current;

        let declare = checked(match family {
            Family::Topic => Declare::topic(parse_exchange_name(fields.text("name")?)?, declaration),
            Family::Queue => Declare::queue(wire::queue(fields.text("name")?)?, declaration),
        })?;
        let mut wanted =
            WantedObject { object: Some(object), declare, has_settings: fields.get("settings").is_some() };

        if let Ok(existing) = self.require(&wanted.declare.object) {
            let queue =
                self.catalog.queues.get(wanted.declare.object.name()).filter(|_| family == Family::Queue);
            let owner = queue.and_then(|queue| queue.config.lifetime.owner);

            if let Err(refusal) = wanted.check_against(existing, owner) {
                return Ok(Outcome::Conflict(refusal));
            }
            wanted.has_settings |= wanted.repeats_first_declaration(existing);
        }
        self.insert(wanted);
        Ok(Outcome::Added)
    }

    fn insert(&mut self, mut wanted: WantedObject) {
        let is_new = self.catalog.declaration(&wanted.declare.object).is_none();
        if is_new {
            self.settings.complete(&mut wanted.declare);
        }
        if wanted.has_settings || !self.objects.contains_key(&wanted.declare.object) {
            self.objects.insert(wanted.declare.object.clone(), wanted);
        }
    }

    /// The declaration of an object that exists or will be created.
    fn require(&self, object: &Entity) -> Result<&Declaration, Refusal> {
        let existing = self.catalog.declaration(object);
        let wanted = self.objects.get(object).map(|wanted| &wanted.declare.declaration);
        let noun = if object.family() == Family::Topic { "exchange" } else { "queue" };
        existing
            .or(wanted)
            .ok_or_else(|| Refusal::invalid(format!("{noun} {} does not exist", object.name())))
    }
}

impl WantedObject {
    /// The changes that give an existing object the settings of the file. It keeps the annotations and fixed settings that the file lacks.
    pub(super) fn changes_of(&self, existing: &Declaration) -> Settings {
        let family = self.declare.object.family();
        let kept =
            existing.current.filtered(|key| family.setting(key).is_none_or(|setting| setting.is_fixed));
        let changes = existing.current.changes_to(&kept.changed_by(&self.declare.declaration.current));
        changes.filtered(|key| family.setting(key).is_none_or(|setting| !setting.is_fixed))
    }

    /// Such an entry is what an export had before the object was changed. The export of a standard queue always has `settings`.
    fn repeats_first_declaration(&self, existing: &Declaration) -> bool {
        let untyped =
            |declaration: &Declaration| declaration.first.filtered(|key| key != table::QUEUE_TYPE.key);

        existing.object_type(self.declare.object.family()) != ObjectType::Standard
            && untyped(existing) == untyped(&self.declare.declaration)
    }

    fn check_against(&self, existing: &Declaration, owner: Option<Owner>) -> Result<(), Refusal> {
        let Declare { object, declaration, .. } = &self.declare;
        if self.has_settings && owner.is_none() {
            let family = object.family();
            let fixed = declaration
                .current
                .filtered(|key| family.setting(key).is_some_and(|setting| setting.is_fixed));
            existing.changed_by(family, &fixed)?.changed_by(family, &self.changes_of(existing))?;
            return Ok(());
        }
        self.declare.compare(existing, owner).map_err(|conflict| self.declare.refusal(&conflict).into())
    }
}

/// Reads a binding of RabbitMQ's format.
pub(super) fn parse_binding(fields: Fields<'_>) -> Result<Binding, Refusal> {
    let source = parse_exchange_name(fields.text("source")?)?;
    let destination = match fields.optional_text("destination_type")?.unwrap_or("queue") {
        "queue" => Destination::Queue(wire::queue(fields.text("destination")?)?),
        "exchange" => Destination::Exchange(parse_exchange_name(fields.text("destination")?)?),
        _ => return Err(Refusal::invalid("destination_type must be queue or exchange")),
    };

    let key = fields.optional_text("routing_key")?.unwrap_or_default().to_owned();
    Ok(Binding::new(source, destination, key, arguments_of(fields)?.table()))
}

/// The object to which a route leads. A stream has the name of a queue.
pub(super) fn destination_of(route: &Route) -> Entity {
    match route {
        Route::ToQueue(queue, _) => Entity::Queue(queue.clone()),
        Route::ToTopic(topic, _) => entity_of_topic(topic),
    }
}

fn entity_of_topic(topic: &TopicName) -> Entity {
    let stream = stream_name(topic.as_str()).and_then(|name| QueueName::parse(name).ok());
    stream.map_or_else(|| Entity::Topic(topic.clone()), Entity::Queue)
}

fn parse_exchange_name(name: &str) -> Result<TopicName, Refusal> {
    if name.is_empty() || name == DEFAULT_EXCHANGE || is_stream_topic(name) {
        return Err(Refusal::invalid("the default exchange cannot be declared, and cannot have bindings"));
    }

    wire::topic(name)
}

/// Whether only a server can have created an object, or it is a binding of such an object. RabbitMQ ignores these entries too.
fn belongs_to_server(fields: Fields<'_>) -> bool {
    let is_nameless = |key| fields.get(key).is_some_and(|name| name == "");
    let ends = [fields.label("source"), fields.label("destination")];

    is_nameless("name")
        || is_nameless("source")
        || is_reserved(fields.label("name"))
        || ends.into_iter().any(|name| is_reserved(name) && !is_standard_exchange(name))
}
