//! The three forms in which requests name bindings: a body, a query, and a *location*.
//!
//! A location is `src=EXCHANGE;dstq=QUEUE;key=KEY;args=ID`, with `dste` for an exchange as the destination. Clients write it
//! themselves if there are no arguments, and otherwise take it from a list.

use super::request::{check_keys, exchange_name, field, invalid, queue_name, segment};
use super::response::binding_arguments;
use crate::address::escape;
use crate::codec::{Builder, Value};
use crate::message::OwnedTable;
use quorate_amqp::Exception;
use quorate_amqp::codec::Table;
use quorate_amqp::topology::BindingId;
use quorate_topology::{Binding, Destination};
use quorate_types::{Selector, TopicName};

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

/// Returns the binding without its arguments, and the ID that stands for them.
pub(super) fn from_location(location: &str) -> Result<(Binding, BindingId), Exception> {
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

    let id = BindingId::parse(&part("args")?.unwrap_or_default())
        .ok_or_else(|| invalid("'args' must be empty, or as in the location of a listed binding"))?;
    Ok((key.without_arguments(), id))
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

    /// Lists the bindings with this key that have these conditions.
    pub(super) fn list(&self, selectors: &[Selector]) -> Builder {
        let (field, parameter, destination) = match &self.destination {
            Destination::Queue(queue) => ("destination_queue", "dstq", queue.as_str()),
            Destination::Exchange(exchange) => ("destination_exchange", "dste", exchange.as_str()),
        };
        let [source, escaped_destination, key] =
            [self.source.as_str(), destination, &self.key].map(str::as_bytes).map(escape);

        let mut list = Builder::default();
        for selector in selectors {
            let id = BindingId::of(selector);
            let location =
                format!("/bindings/src={source};{parameter}={escaped_destination};key={key};args={id}");

            let mut binding = Builder::default();
            binding
                .insert(Value::string("source"), self.source.as_str())
                .insert(Value::string(field), destination)
                .insert(Value::string("binding_key"), self.key.as_str())
                .insert(Value::string("arguments"), binding_arguments(selector).map())
                .insert(Value::string("location"), location.as_str());
            list.push(binding.map());
        }
        list
    }
}
