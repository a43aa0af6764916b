//! The addresses of queues and exchanges (<https://www.rabbitmq.com/docs/amqp#addresses>).
//!
//! Names and keys are percent-encoded. An address without a leading slash is the plain name of a queue, as generic clients write it.

use crate::fault::{Fault, INVALID_FIELD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quorate_types::{DEFAULT_EXCHANGE, QueueName, RoutingKey, TopicName};
use std::borrow::Cow;
use std::fmt::Display;

pub(crate) const QUEUES: &str = "/queues/";
const EXCHANGES: &str = "/exchanges/";

/// All characters except the unreserved ones of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The destination of a published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// A queue or a stream, which the default exchange reaches.
    Queue(QueueName),
    /// An exchange, with a routing key.
    Exchange(TopicName, RoutingKey),
}

impl Address {
    /// Parses the address of a target, or the property `to`.
    pub(crate) fn parse(text: &str) -> Result<Self, Fault> {
        let address = match text.strip_prefix(EXCHANGES) {
            Some(rest) => parse_exchange(rest),
            None => parse_queue(text).map(Self::Queue),
        };

        address
            .ok_or_else(|| bad_address(text, "/queues/QUEUE, /exchanges/EXCHANGE or /exchanges/EXCHANGE/KEY"))
    }

    /// The exchange, or `None` for the default exchange.
    pub(crate) fn exchange(&self) -> Option<&TopicName> {
        match self {
            Self::Queue(_) => None,
            Self::Exchange(exchange, _) => Some(exchange),
        }
    }

    pub(crate) fn routing_key(&self) -> &str {
        match self {
            Self::Queue(queue) => queue.as_str(),
            Self::Exchange(_, key) => key.as_str(),
        }
    }
}

/// Parses the address of a source.
pub(crate) fn parse_source(text: &str) -> Result<QueueName, Fault> {
    parse_queue(text).ok_or_else(|| bad_address(text, "/queues/QUEUE"))
}

/// The address of the queue with this name.
pub(crate) fn of_queue(name: &[u8]) -> String {
    format!("{QUEUES}{}", escape(name))
}

/// The address of an exchange with a routing key.
pub(crate) fn of_exchange(name: &str, routing_key: &[u8]) -> String {
    format!("{EXCHANGES}{}/{}", escape(name.as_bytes()), escape(routing_key))
}

pub(crate) fn escape(name: &[u8]) -> impl Display {
    percent_encode(name, ENCODED)
}

/// Returns `None` if the name is not UTF-8, or if two hexadecimal digits do not follow each percent sign.
pub(crate) fn unescape(text: &str) -> Option<Cow<'_, str>> {
    let is_escape = |rest: &str| {
        rest.as_bytes().first_chunk::<2>().is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };

    percent_decode_str(text).decode_utf8().ok().filter(|_| text.split('%').skip(1).all(is_escape))
}

fn parse_queue(text: &str) -> Option<QueueName> {
    let name = match text.strip_prefix(QUEUES) {
        Some(escaped) => unescape(escaped)?,
        None if text.starts_with('/') => return None,
        None => text.into(),
    };

    QueueName::parse(&name).ok()
}

fn parse_exchange(path: &str) -> Option<Address> {
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let exchange = TopicName::parse(&unescape(name)?).ok()?;

    if key.contains('/') || exchange.as_str() == DEFAULT_EXCHANGE {
        return None;
    }
    Some(Address::Exchange(exchange, RoutingKey::parse(&unescape(key)?).ok()?))
}

fn bad_address(text: &str, forms: &str) -> Fault {
    Fault::new(
        INVALID_FIELD,
        format_args!("expected {forms} with percent-encoded names, got the address '{text}'"),
    )
}
