//! Reads `queue.declare` and `exchange.declare`. The virtual host checks a declaration again, but applications expect
//! RabbitMQ's words.

use super::{Resource, parse_exchange_name};
use crate::codec::method::{ExchangeDeclare, QueueDeclare};
use crate::codec::{Entry, Table};
use crate::exception::{Exception, ReplyCode};
use quorate_topology::{
    Declaration, Family, Problem, QueueType, Setting, SettingError, Settings, generate_queue_name, table,
};
use quorate_types::{Entropy, QueueName, TopicName};

/// A valid declaration of a queue or a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDeclaration {
    /// The name of the queue.
    pub name: QueueName,
    /// Whether the queue belongs to the connection that declares it.
    pub exclusive: bool,
    /// The flags and the arguments.
    pub declaration: Box<Declaration>,
}

impl QueueDeclaration {
    /// Validates a declaration. `name` replaces the name in the method, which may be empty.
    ///
    /// # Errors
    /// 406 for an invalid argument.
    pub fn parse(name: QueueName, method: &QueueDeclare<'_>, virtual_host: &str) -> Result<Self, Exception> {
        let resource = Resource::queue(name.as_str(), virtual_host);
        let invalid = |error| setting_exception(&error, method.arguments, resource);

        let settings =
            Settings::from_arguments(Family::Queue, &method.arguments.to_json()).map_err(invalid)?;
        let declaration = Declaration::new(&settings.durable(method.durable).auto_delete(method.auto_delete));
        if declaration.is_stream() {
            check_stream_flags(method, resource)?;
        }
        declaration.clone().or_type(QueueType::Classic.name()).check(Family::Queue).map_err(invalid)?;

        Ok(Self { name, exclusive: method.exclusive, declaration: Box::new(declaration) })
    }

    /// An exclusive queue that the server creates for one consumer.
    ///
    /// # Errors
    /// None, unless the server has a fault.
    pub fn internal(
        prefix: &str,
        declaration: Declaration,
        entropy: &dyn Entropy,
    ) -> Result<Self, Exception> {
        let name = generate_queue_name(prefix, entropy)
            .map_err(|refusal| ReplyCode::InternalError.for_refusal(&refusal))?;
        Ok(Self { name, exclusive: true, declaration: Box::new(declaration) })
    }
}

/// Validates the declaration of an exchange.
///
/// # Errors
/// 403 for the default exchange, and 406 for an invalid name, type or argument.
pub fn parse_exchange(
    method: &ExchangeDeclare<'_>,
    virtual_host: &str,
) -> Result<(TopicName, Declaration), Exception> {
    let name = parse_exchange_name(method.exchange)?;
    let invalid =
        |error| setting_exception(&error, method.arguments, Resource::exchange(name.as_str(), virtual_host));

    let type_name = &*String::from_utf8_lossy(method.kind);
    if table::TOPIC_TYPE.check(&type_name.into()).is_err() {
        return Err(
            ReplyCode::PreconditionFailed.because(format_args!("unknown exchange type '{type_name}'"))
        );
    }

    let settings = Settings::from_arguments(Family::Topic, &method.arguments.to_json()).map_err(invalid)?;
    let declaration = Declaration::new(
        &settings
            .topic_type(type_name)
            .durable(method.durable)
            .auto_delete(method.auto_delete)
            .internal(method.internal),
    );
    declaration.check(Family::Topic).map_err(invalid)?;

    Ok((name, declaration))
}

fn check_stream_flags(method: &QueueDeclare<'_>, resource: Resource<'_>) -> Result<(), Exception> {
    let properties = [
        ("auto-delete", method.auto_delete),
        ("exclusive-owner", method.exclusive),
        ("non-durable", !method.durable),
        ("server-named", method.queue.is_empty()),
    ];

    match properties.into_iter().find(|(_, is_set)| *is_set) {
        Some((property, _)) => Err(ReplyCode::PreconditionFailed
            .because(format_args!("invalid property '{property}' for {resource}"))),
        None => Ok(()),
    }
}

fn setting_exception(error: &SettingError, arguments: Table<'_>, resource: Resource<'_>) -> Exception {
    let name =
        error.family.setting(&error.key).and_then(Setting::argument).unwrap_or_else(|| error.key.to_string());
    let argument = arguments.entry(&name);
    let value = argument.map(text_of).unwrap_or_default();

    let text = match (name.as_str(), &error.problem) {
        (_, Problem::NotFor(object)) => {
            format!("invalid arg '{name}' for {resource} of queue type rabbit_{}_queue", object.name())
        }
        ("type", Problem::Needs(_)) => {
            "Invalid argument, 'x-delayed-type' must be an existing exchange type".to_owned()
        }
        ("x-delayed-type", Problem::Malformed) => format!("unknown exchange type '{value}'"),
        ("hash-property", Problem::Malformed) => format!("Unsupported property: {value}"),
        ("hash-header", Problem::Excludes(_)) => {
            "hash-header and hash-property are mutually exclusive".to_owned()
        }
        (_, problem) => {
            let words = argument.and_then(|argument| rabbitmq_problem(problem, argument));
            return resource.invalid_argument(&name, words.unwrap_or_else(|| error.to_string()));
        }
    };
    ReplyCode::PreconditionFailed.because(text)
}

/// RabbitMQ's words for the problem with an argument, if it has any.
pub(super) fn rabbitmq_problem(problem: &Problem, argument: Entry<'_>) -> Option<String> {
    Some(match (argument.name, problem) {
        (_, Problem::WrongType) => format!("{{unacceptable_type,{}}}", argument.type_name),
        (_, Problem::OutOfRange(0)) => "{value_zero,0}".to_owned(),
        (_, Problem::OutOfRange(number @ ..0)) => format!("{{value_negative,{number}}}"),
        (_, Problem::OutOfRange(number)) => format!("{{value_too_large,{number}}}"),
        (b"x-queue-type", Problem::Malformed) => {
            format!("\"unsupported queue type '{}'\"", text_of(argument))
        }
        (b"x-overflow", Problem::Malformed) => "invalid_overflow".to_owned(),
        (b"x-max-age", Problem::Malformed) => "invalid_max_age".to_owned(),
        (b"x-dead-letter-strategy", Problem::Malformed) => "invalid_dlx_strategy".to_owned(),
        (b"x-dead-letter-routing-key", Problem::Needs(_)) => "routing_key_but_no_dlx_defined".to_owned(),
        _ => return None,
    })
}

fn text_of(argument: Entry<'_>) -> String {
    String::from_utf8_lossy(&argument.value.to_text().unwrap_or_default()).into_owned()
}
