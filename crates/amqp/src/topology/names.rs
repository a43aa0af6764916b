//! The names of exchanges, queues and nodes.

use crate::exception::{Exception, ReplyCode};
pub(crate) use quorate_types::DIRECT_REPLY_TO;
use quorate_types::{NameError, QueueName, TopicName};
use std::fmt::Display;

/// The name of a node in RabbitMQ's form.
pub fn node_name(id: impl Display) -> String {
    format!("quorate@node-{id}")
}

pub(crate) fn parse_queue_name(name: &[u8]) -> Result<QueueName, Exception> {
    parse_name(name, QueueName::parse)
}

/// Parses the name of an exchange that is declared, deleted or bound. The default exchange allows none of these.
///
/// # Errors
/// 403 for the default exchange, and 406 for an invalid name.
pub fn parse_exchange_name(name: &[u8]) -> Result<TopicName, Exception> {
    if name.is_empty() {
        return Err(ReplyCode::AccessRefused.because("operation not permitted on the default exchange"));
    }

    parse_name(name, TopicName::parse)
}

/// RabbitMQ removes line breaks from names.
fn parse_name<N>(name: &[u8], parse: fn(&str) -> Result<N, NameError>) -> Result<N, Exception> {
    let Ok(name) = std::str::from_utf8(name) else {
        return Err(ReplyCode::PreconditionFailed.because("a name must be UTF-8 text"));
    };

    parse(&name.replace(['\r', '\n'], "")).map_err(|error| ReplyCode::PreconditionFailed.because(error))
}
