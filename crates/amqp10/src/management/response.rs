//! Describes queues and arguments for responses.

use crate::codec::{ArrayBuilder, Builder, Value};
use quorate_amqp::QueueDescription;
use quorate_topology::{Arguments, Binding};
use quorate_types::message::HeaderValue;
use quorate_types::{HeaderMatch, QueueName, Selector};
use serde_json::Value as Json;

/// Chooses the type of an integer. The stored arguments do not say which type the client has used.
type IntegerType = fn(i64) -> Value<'static>;

pub(super) fn queue(name: &QueueName, virtual_host: &str, description: &QueueDescription) -> Builder {
    let QueueDescription { status, queue_type, leader, replicas, .. } = description;
    let mut arguments = description.arguments.clone();
    arguments.insert("x-queue-type".to_owned(), queue_type.as_str().into());

    let mut map = Builder::default();
    map.insert(Value::string("name"), name.as_str())
        .insert(Value::string("vhost"), virtual_host)
        .insert(Value::string("type"), queue_type.as_str())
        .insert(Value::string("durable"), description.is_durable)
        .insert(Value::string("auto_delete"), description.is_auto_delete)
        .insert(Value::string("exclusive"), description.is_exclusive)
        .insert(Value::string("arguments"), arguments_map(&arguments, Value::Long).map())
        .insert(Value::string("leader"), leader.as_str())
        .insert(Value::string("replicas"), ArrayBuilder::strings(replicas).array())
        .insert(Value::string("message_count"), status.messages)
        .insert(Value::string("consumer_count"), u32::try_from(status.consumers).unwrap_or(u32::MAX));
    map
}

/// A value that is not UTF-8 is taken from the condition on headers, because JSON has lost its bytes.
pub(super) fn binding_arguments(selector: &Selector) -> Builder {
    let mut map = Builder::default();

    for (name, json) in Binding::arguments_of(selector) {
        let header =
            selector.headers.iter().flat_map(HeaderMatch::headers).find(|header| header.name == name);

        map.push(name.as_str());
        match header.map(|header| &header.value) {
            Some(HeaderValue::String(bytes)) if str::from_utf8(bytes).is_err() => {
                map.push(Value::Binary(bytes));
            }
            _ => push_json(&json, narrowest_integer, &mut map),
        }
    }
    map
}

/// The type of a plain number in Java. RabbitMQ's client compares the types of arguments to find the binding that it deletes.
fn narrowest_integer(number: i64) -> Value<'static> {
    number.try_into().map_or(Value::Long(number), Value::Int)
}

fn arguments_map(arguments: &Arguments, integer: IntegerType) -> Builder {
    let mut map = Builder::default();

    for (name, value) in arguments {
        push_json(value, integer, map.push(name.as_str()));
    }
    map
}

fn push_json(json: &Json, integer: IntegerType, builder: &mut Builder) {
    match json {
        Json::Null => builder.push(Value::Null),
        Json::Bool(flag) => builder.push(*flag),
        Json::Number(number) => {
            builder.push(number.as_i64().map(integer).or(number.as_f64().map(Value::Double)))
        }
        Json::String(text) => builder.push(text.as_str()),
        Json::Object(object) => builder.push(arguments_map(object, integer).map()),
        Json::Array(values) => {
            let mut list = Builder::default();
            values.iter().for_each(|value| push_json(value, integer, &mut list));
            builder.push(list.list())
        }
    };
}
