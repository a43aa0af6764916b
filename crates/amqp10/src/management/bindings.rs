//! The three forms in which requests name bindings: a body, a query, and a *location*.
//!
//! A location is `src=EXCHANGE;dstq=QUEUE;key=KEY;args=ARGUMENTS`, with `dste` for an exchange as the destination. Clients write it
//! themselves if there are no arguments, and otherwise take it from a list. The arguments are JSON in Base64.

use super::request::{check_keys, exchange_name, field, invalid, queue_name, segment};
use super::response::{arguments_map, narrowest_integer};
use crate::address::escape;
use crate::codec::{Builder, Value};
use crate::message::OwnedTable;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_amqp::Exception;
use quorate_amqp::codec::{Table, TableBuilder};
use quorate_topology::{Arguments, Binding, Destination};
use quorate_types::TopicName;

/// The parts of a binding other than its arguments.
#[derive(Clone, Debug)]
pub(super) struct BindingKey {
    source: TopicName,
    destination: Destination,
    key: String,
}

pub(super) fn from_body(body: Value<'_>) -> Result<Binding, Exception> {
    check_keys(body, &["source", "destination_queue", "destination_exchange", "binding_key", "arguments"])?;

    let key = BindingKey::new(
        field(body, "source")?,
        field(body, "destination_queue")?,
        field(body, "destination_exchange")?,
        field(body, "binding_key")?,
    )?;
    Ok(key.with_arguments(OwnedTable::from_map(body.get("arguments")).table()))
}

pub(super) fn from_location(location: &str) -> Result<Binding, Exception> {
    let part = |name| {
        let found = location.split(';').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        found.map(segment).transpose()
    };
    let key = BindingKey::new(
        part("src")?.as_deref(),
        part("dstq")?.as_deref(),
        part("dste")?.as_deref(),
        part("key")?.as_deref(),
    )?;

    let arguments = match part("args")?.filter(|encoded| !encoded.is_empty()) {
        None => Some(Arguments::new()),
        Some(encoded) => {
            BASE64_URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|json| serde_json::from_slice(&json).ok())
        }
    };
    let arguments = arguments
        .ok_or_else(|| invalid("'args' must be empty, or as in the location of a listed binding"))?;
    Ok(key.with_arguments(TableBuilder::from_json(&arguments).table()))
}

impl BindingKey {
    pub(super) fn from_query(query: &str) -> Result<Self, Exception> {
        let part = |name| {
            form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value)
        };

        Self::new(
            part("src").as_deref(),
            part("dstq").as_deref(),
            part("dste").as_deref(),
            part("key").as_deref(),
        )
    }

    fn new(
        source: Option<&str>,
        queue: Option<&str>,
        exchange: Option<&str>,
        key: Option<&str>,
    ) -> Result<Self, Exception> {
        let destination = match (queue, exchange) {
            (Some(queue), None) => Destination::Queue(queue_name(queue)?),
            (None, Some(exchange)) => Destination::Exchange(exchange_name(exchange)?),
            _ => return Err(invalid("a binding needs either a queue or an exchange as its destination")),
        };
        let source = exchange_name(source.ok_or_else(|| invalid("a binding needs a source"))?)?;

        Ok(Self { source, destination, key: key.unwrap_or_default().to_owned() })
    }

    pub(super) fn without_arguments(&self) -> Binding {
        self.clone().with_arguments(Table::default())
    }

    fn with_arguments(self, arguments: Table<'_>) -> Binding {
        Binding::new(self.source, self.destination, self.key, arguments)
    }

    /// Lists the bindings with this key that have these arguments.
    pub(super) fn list(&self, all_arguments: &[Arguments]) -> Builder {
        let (field, parameter, destination) = match &self.destination {
            Destination::Queue(queue) => ("destination_queue", "dstq", queue.as_str()),
            Destination::Exchange(exchange) => ("destination_exchange", "dste", exchange.as_str()),
        };
        let [source, escaped_destination, key] =
            [self.source.as_str(), destination, &self.key].map(str::as_bytes).map(escape);

        let mut list = Builder::default();
        for arguments in all_arguments {
            let json = serde_json::to_vec(arguments).ok().filter(|_| !arguments.is_empty());
            let encoded = BASE64_URL_SAFE_NO_PAD.encode(json.unwrap_or_default());
            let location =
                format!("/bindings/src={source};{parameter}={escaped_destination};key={key};args={encoded}");

            let mut binding = Builder::default();
            binding
                .insert(Value::string("source"), self.source.as_str())
                .insert(Value::string(field), destination)
                .insert(Value::string("binding_key"), self.key.as_str())
                .insert(Value::string("arguments"), arguments_map(arguments, narrowest_integer).map())
                .insert(Value::string("location"), location.as_str());
            list.push(binding.map());
        }
        list
    }
}
