//! Queues, exchanges, bindings and virtual hosts in RabbitMQ's JSON form.

use super::fields::{Fields, decode_json};
use crate::vhost::host_settings::HostSettings;
use quorate_machine::VhostSetting;
use quorate_topology::Form;
use quorate_topology::{
    Binding, Declaration, Family, QueueType, Route, Settings, ValueKind, exchange_name, stream_name,
};
use quorate_types::message::TableBuilder;
use quorate_types::{NAME_BYTES_MAX, Refusal};
use serde_json::Map;
use serde_json::{Value as Json, json};

/// The version of RabbitMQ whose API and file format Quorate implements. Tools choose their requests by it.
pub const RABBITMQ_VERSION: &str = "4.2.0";

const DEFAULT_QUEUE_TYPE: &str = "default_queue_type";
const IS_PROTECTED: &str = "protected_from_deletion";
const MAX_CONNECTIONS: &str = "max-connections";
pub(super) const MAX_QUEUES: &str = "max-queues";

/// The fields that RabbitMQ calls the metadata of a virtual host.
const METADATA: [&str; 4] = ["description", "tags", DEFAULT_QUEUE_TYPE, IS_PROTECTED];

/// Bounds the memory of the parsed arguments. Real ones have a few hundred bytes.
const ARGUMENTS_BYTES_MAX: usize = 16 << 10;

/// Parses the arguments of a queue, an exchange or a binding from a JSON object. An empty text has none.
pub fn parse_arguments(text: &str) -> Result<Map<String, Json>, Refusal> {
    if text.is_empty() {
        return Ok(Map::new());
    }
    if text.len() > ARGUMENTS_BYTES_MAX {
        return Err(Refusal::invalid(format_args!(
            "the arguments can have at most {ARGUMENTS_BYTES_MAX} bytes"
        )));
    }

    match decode_json(text.as_bytes())? {
        Json::Object(arguments) => Ok(arguments),
        _ => Err(Refusal::invalid("the arguments must be a JSON object")),
    }
}

/// The field `arguments` of a queue, an exchange or a binding.
pub fn arguments_of(fields: Fields<'_>) -> Result<TableBuilder, Refusal> {
    Ok(TableBuilder::from_json(&fields.map("arguments")?))
}

/// Checks that a text fits into a field of an AMQP method, which would cut it.
pub fn short_string(text: &str) -> Result<&[u8], Refusal> {
    if text.len() > NAME_BYTES_MAX {
        return Err(Refusal::invalid(format!(
            "a name, key or property can have at most {NAME_BYTES_MAX} bytes"
        )));
    }

    Ok(text.as_bytes())
}

/// A queue, a stream or an exchange in RabbitMQ's JSON form.
pub fn object_json(virtual_host: &str, name: &str, family: Family, declaration: &Declaration) -> Json {
    let mut json = json!({ "name": exchange_name(name), "vhost": virtual_host, "arguments": declaration.arguments(family) });

    for setting in family.settings() {
        if let Form::Field(field) = setting.form {
            let default = setting.default_value(declaration.object_type(family));
            json[field] = declaration.current.get(setting).unwrap_or(&default).to_json();
        }
    }
    if family == Family::Topic {
        json["type"] = declaration.type_name(family).into();
    }
    json
}

/// The inverse of [`object_json`].
pub(super) fn parse_declaration(family: Family, fields: Fields<'_>) -> Result<Declaration, Refusal> {
    let mut settings = Settings::from_arguments(family, &fields.map("arguments")?)?;

    for setting in family.settings().filter(|setting| setting.kind == ValueKind::Flag) {
        if let Form::Field(field) = setting.form {
            settings.insert(setting.key, fields.flag(field)?.into());
        }
    }
    if family == Family::Topic {
        settings = settings.topic_type(fields.optional_text("type")?.unwrap_or("direct"));
    }
    Ok(Declaration::new(&settings))
}

/// A binding of the topic `source` in RabbitMQ's JSON form.
pub fn binding_json(virtual_host: &str, source: &str, route: &Route) -> Json {
    let (destination_type, destination) = match route {
        Route::ToQueue(queue, _) => ("queue", queue.as_str()),
        Route::ToTopic(topic, _) => {
            stream_name(topic.as_str()).map_or(("exchange", topic.as_str()), |stream| ("queue", stream))
        }
    };
    let (Route::ToQueue(_, selector) | Route::ToTopic(_, selector)) = route;

    json!({
        "vhost": virtual_host,
        "source": exchange_name(source),
        "destination": destination,
        "destination_type": destination_type,
        "routing_key": selector.filter.as_str(),
        "arguments": Binding::arguments_of(selector),
    })
}

/// RabbitMQ has each field of the metadata twice.
pub fn host_json(name: &str, settings: &HostSettings) -> Json {
    let properties = settings.properties();
    let mut json = json!({ "description": properties.description, "tags": properties.tags });
    if let Some(queue_type) = properties.default_queue_type {
        json[DEFAULT_QUEUE_TYPE] = queue_type.name().into();
    }
    if properties.is_protected {
        json[IS_PROTECTED] = true.into();
    }

    json["metadata"] = json.clone();
    json["name"] = name.into();
    json
}

/// The changes that store the metadata of a virtual host. A missing field keeps its value, and an empty one is removed.
pub fn metadata_changes(fields: Fields<'_>) -> Result<Vec<VhostSetting>, Refusal> {
    let mut changes = Vec::new();

    for name in METADATA {
        let Some(fields) =
            [fields, fields.nested("metadata")].into_iter().find(|fields| fields.get(name).is_some())
        else {
            continue;
        };

        changes.push(match name {
            "tags" => VhostSetting::Tags(
                fields.words(name)?.into_iter().flatten().map(|tag| tag.to_string()).collect(),
            ),
            IS_PROTECTED => VhostSetting::Protected(fields.flag(name)?.unwrap_or(false)),
            DEFAULT_QUEUE_TYPE => default_queue_type(fields.text(name)?)?,
            _ => VhostSetting::Description(fields.text(name)?.to_owned()),
        });
    }

    Ok(changes)
}

/// The change that sets the type of the queues that are declared without one.
pub(crate) fn default_queue_type(name: &str) -> Result<VhostSetting, Refusal> {
    Ok(VhostSetting::DefaultQueueType(match name {
        "" | "undefined" => None,
        "classic" => Some(QueueType::Classic),
        "quorum" => Some(QueueType::Quorum),
        _ => return Err(Refusal::invalid("default_queue_type must be classic or quorum")),
    }))
}

/// The change that sets a limit of a virtual host, or that removes it with `None`.
pub fn limit_change(name: &str, value: Option<i64>) -> Result<VhostSetting, Refusal> {
    match name {
        MAX_CONNECTIONS => Ok(VhostSetting::ConnectionsMax(value)),
        MAX_QUEUES => Ok(VhostSetting::QueuesMax(value)),
        _ => Err(Refusal::invalid(format!(
            "the limits of a virtual host are {MAX_CONNECTIONS} and {MAX_QUEUES}"
        ))),
    }
}

/// The limits that a virtual host has, by RabbitMQ's names.
pub fn limits_json(settings: &HostSettings) -> Map<String, Json> {
    let properties = settings.properties();
    let limits = [(MAX_CONNECTIONS, properties.connections_max), (MAX_QUEUES, properties.queues_max)];

    limits.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.into()))).collect()
}
