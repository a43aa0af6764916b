//! Translates the method, path and body of a request into a call.

use super::bindings::{self, BindingKey};
use super::{CONFLICT, OK, Refused, Stage};
use crate::address::unescape;
use crate::codec::{Field, Malformed, Properties, Reader, Section, Value};
use crate::message::OwnedTable;
use quorate_amqp::codec::method::{ExchangeDeclare, QueueDeclare};
use quorate_amqp::protocol::Context;
use quorate_amqp::topology::{QueueDeclaration, Resource, parse_exchange, parse_exchange_name};
use quorate_amqp::{Call, Exception, ReplyCode, Secret};
use quorate_topology::{is_reserved, is_standard_exchange};
use quorate_types::{QueueName, TopicName};
use quorate_wire::Activity;
use std::fmt::Display;

/// The sections of a request that have a meaning.
#[derive(Default)]
pub(super) struct Request<'a> {
    pub(super) properties: Properties<'a>,
    pub(super) body: Value<'a>,
}

impl<'a> Request<'a> {
    /// The sections may have any order. RabbitMQ's client for Python sends an empty body first.
    pub(super) fn parse(encoded: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(encoded);
        let mut request = Self::default();

        while !reader.rest().is_empty() {
            if Section::Properties.enter(&mut reader) {
                request.properties = Properties::read_fields(&mut reader)?;
            } else if Section::Value.enter(&mut reader) {
                request.body = reader.read_content()?;
            } else {
                reader.read()?;
            }
        }
        Ok(request)
    }
}

/// The work for the node that a request asks for.
pub(super) enum Action {
    Call(Call, Stage),
    UpdateSecret(Secret),
}

pub(super) fn translate(
    method: &str,
    target: &str,
    body: Value<'_>,
    context: &mut Context,
) -> Result<Action, Refused> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments = Vec::from_iter(path.splitn(5, '/'));

    let (call, stage) = match (method, &segments[..]) {
        ("PUT", ["", "queues", name]) => {
            let queue = declare_queue(queue_name(&segment(name)?)?, body, &context.virtual_host)?;
            context.activity.count(Activity::QueueDeclared, 1);
            (Call::DeclareQueue(queue.clone()), Stage::DeclareQueue(queue.name))
        }
        ("GET", ["", "queues", name]) => {
            let queue = queue_name(&segment(name)?)?;
            (Call::DescribeQueue(queue.clone()), Stage::DescribeQueue(queue, OK))
        }
        ("DELETE", ["", "queues", name]) => {
            let queue = queue_name(&segment(name)?)?;
            (Call::DeleteQueue { queue, if_unused: false, if_empty: false }, Stage::RemoveMessages)
        }
        ("DELETE", ["", "queues", name, "messages"]) => {
            (Call::PurgeQueue(queue_name(&segment(name)?)?), Stage::RemoveMessages)
        }
        ("PUT", ["", "exchanges", name]) => {
            (declare_exchange(&segment(name)?, body, &context.virtual_host)?, Stage::DeclareExchange)
        }
        ("DELETE", ["", "exchanges", name]) => {
            (delete_exchange(&segment(name)?, &context.virtual_host)?, Stage::Change)
        }
        ("POST", ["", "bindings"]) => (Call::Bind(bindings::from_body(body)?), Stage::Change),
        ("DELETE", ["", "bindings", location]) => {
            let (binding, id) = bindings::from_location(location)?;
            (Call::UnbindById(binding, id), Stage::Change)
        }
        ("GET", ["", "bindings"]) => {
            let key = BindingKey::from_query(query)?;
            (Call::ListBindings(key.without_arguments()), Stage::ListBindings(key))
        }
        ("PUT", ["", "auth", "tokens"]) => return Ok(Action::UpdateSecret(new_token(body, context)?)),
        _ => return Err(invalid(format_args!("unknown request {method} {target}")).into()),
    };

    Ok(Action::Call(call, stage))
}

fn declare_queue(name: QueueName, body: Value<'_>, virtual_host: &str) -> Result<QueueDeclaration, Refused> {
    check_keys(body, &["durable", "exclusive", "auto_delete", "arguments"])?;
    if is_reserved(name.as_str()) {
        return Err(Resource::queue(name.as_str(), virtual_host).reserved().into());
    }

    let arguments = OwnedTable::from_map(body.get("arguments"));
    let method = QueueDeclare {
        queue: name.as_str().as_bytes(),
        durable: field(body, "durable")?.unwrap_or(true),
        exclusive: field(body, "exclusive")?.unwrap_or(false),
        auto_delete: field(body, "auto_delete")?.unwrap_or(false),
        arguments: arguments.table(),
        ..QueueDeclare::default()
    };

    QueueDeclaration::parse(name.clone(), &method, virtual_host)
        .map_err(|exception| Refused { status: CONFLICT, exception })
}

fn declare_exchange(name: &str, body: Value<'_>, virtual_host: &str) -> Result<Call, Exception> {
    check_keys(body, &["type", "durable", "auto_delete", "internal", "arguments"])?;
    if is_reserved(exchange_name(name)?.as_str()) && !is_standard_exchange(name) {
        return Err(Resource::exchange(name, virtual_host).reserved());
    }

    let arguments = OwnedTable::from_map(body.get("arguments"));
    let method = ExchangeDeclare {
        exchange: name.as_bytes(),
        kind: field(body, "type")?.unwrap_or("direct").as_bytes(),
        durable: field(body, "durable")?.unwrap_or(true),
        auto_delete: field(body, "auto_delete")?.unwrap_or(false),
        internal: field(body, "internal")?.unwrap_or(false),
        arguments: arguments.table(),
        ..ExchangeDeclare::default()
    };

    let (name, declaration) = parse_exchange(&method, virtual_host)?;
    Ok(Call::DeclareExchange(name, Box::new(declaration)))
}

fn delete_exchange(name: &str, virtual_host: &str) -> Result<Call, Exception> {
    if is_reserved(name) {
        return Err(Resource::exchange(name, virtual_host).reserved());
    }

    Ok(Call::DeleteExchange { exchange: exchange_name(name)?, if_unused: false })
}

fn new_token(body: Value<'_>, context: &Context) -> Result<Secret, Exception> {
    match body {
        _ if context.is_updating_secret => Err(invalid("the previous token is not answered yet")),
        Value::Binary(token) => Ok(Secret(String::from_utf8_lossy(token).into_owned())),
        _ => Err(invalid("the token must be binary")),
    }
}

/// Checks that the body is null, or a map with no other keys than these.
pub(super) fn check_keys(body: Value<'_>, known: &[&str]) -> Result<(), Exception> {
    let has_known_keys = body.entries().all(|(key, _)| key.as_str().is_some_and(|key| known.contains(&key)));

    if matches!(body, Value::Null | Value::Map(_)) && has_known_keys {
        Ok(())
    } else {
        Err(invalid(format_args!("the body must be a map whose keys are among {}", known.join(", "))))
    }
}

pub(super) fn field<'a, T: Field<'a>>(body: Value<'a>, name: &str) -> Result<Option<T>, Exception> {
    Option::from_value(body.get(name)).map_err(|_| invalid(format_args!("'{name}' has the wrong type")))
}

pub(super) fn segment(escaped: &str) -> Result<String, Exception> {
    unescape(escaped)
        .map(String::from)
        .ok_or_else(|| invalid(format_args!("'{escaped}' is not percent-encoded UTF-8")))
}

pub(super) fn queue_name(name: &str) -> Result<QueueName, Exception> {
    QueueName::parse(name).map_err(invalid)
}

/// Unlike AMQP 0-9-1, the management link refuses a name with a line break.
pub(super) fn exchange_name(name: &str) -> Result<TopicName, Exception> {
    parse_exchange_name(name.as_bytes())?;

    TopicName::parse(name).map_err(invalid)
}

pub(super) fn invalid(problem: impl Display) -> Exception {
    ReplyCode::PreconditionFailed.because(problem)
}
