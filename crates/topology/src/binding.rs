//! Bindings from an exchange to a queue or to another exchange.

use crate::{Arguments, ExchangeKind};
use quorate_types::message::{Entry, Header, HeaderValue, Table, Value};
use quorate_types::{Filter, HeaderMatch, MatchRule, QueueName, Refusal, Selector, TopicName};
use serde::{Deserialize, Serialize};

const MATCH: &str = "x-match";

/// A binding as a client names it. The type of the source decides what the key and the arguments mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The exchange that routes the messages.
    pub source: TopicName,
    /// The receiver of the matching messages.
    pub destination: Destination,
    key: String,
    arguments: Arguments,
    /// The arguments as a condition on headers. They may be invalid unless the source is a headers exchange.
    headers: Box<Result<HeaderMatch, Refusal>>,
}

/// The receiving end of a [`Binding`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A queue.
    Queue(QueueName),
    /// An exchange, which routes the messages again.
    Exchange(TopicName),
}

/// The destination and the condition of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Route {
    /// To a queue.
    ToQueue(QueueName, Selector),
    /// To the topic of an exchange or of a stream.
    ToTopic(TopicName, Selector),
}

impl Binding {
    /// Creates a binding. [`Self::selector`] validates the key and the arguments.
    pub fn new(source: TopicName, destination: Destination, key: String, arguments: Table<'_>) -> Self {
        Self {
            source,
            destination,
            key,
            arguments: arguments.to_json(),
            headers: Box::new(parse_header_match(arguments)),
        }
    }

    /// The binding key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The condition of the binding, if its source is of this kind.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the key has control characters, or if the key or the arguments are invalid for the kind.
    pub fn selector(&self, source_kind: ExchangeKind) -> Result<Selector, Refusal> {
        if source_kind == ExchangeKind::ConsistentHash {
            self.check_weight()?;
        }

        let filter = Filter::new(source_kind.filter_kind(), &self.key).map_err(Refusal::invalid)?;
        let headers = (source_kind == ExchangeKind::Headers).then(|| *self.headers.clone()).transpose()?;

        let mut selector = Selector { headers, ..filter.into() };
        if Self::arguments_of(&selector) != self.arguments {
            selector.arguments = serde_json::json!(self.arguments).to_string().into();
        }

        let max = Selector::ARGUMENTS_BYTES_MAX;
        if selector.arguments.len() > max {
            return Err(Refusal::invalid(format_args!("the arguments of a binding exceed {max} bytes")));
        }
        Ok(selector)
    }

    /// The arguments from which [`Self::selector`] derives this selector.
    pub fn arguments_of(selector: &Selector) -> Arguments {
        let Some(headers) = selector.headers.as_ref().filter(|_| selector.arguments.is_empty()) else {
            return serde_json::from_str(&selector.arguments).unwrap_or_default();
        };

        let mut arguments: Arguments =
            headers.headers().map(|header| (header.name.to_string(), to_json(&header.value))).collect();

        let rule = if headers.rule() == MatchRule::All { "all" } else { "any" };
        let suffix = if arguments.keys().any(|name| name.starts_with("x-")) { "-with-x" } else { "" };
        arguments.insert(MATCH.to_owned(), format!("{rule}{suffix}").into());

        arguments
    }

    fn check_weight(&self) -> Result<(), Refusal> {
        let problem = match self.key.parse::<u32>() {
            Ok(1..) => return Ok(()),
            Ok(0) => "greater than 0",
            Err(_) => "an integer",
        };

        Err(Refusal::invalid(format_args!("The binding key must be {problem}: <<\"{}\">>", self.key)))
    }
}

fn to_json(value: &HeaderValue<'_>) -> serde_json::Value {
    match value {
        HeaderValue::Any => serde_json::Value::Null,
        HeaderValue::String(text) => String::from_utf8_lossy(text).into(),
        HeaderValue::Json(text) => serde_json::from_slice(text).unwrap_or_default(),
    }
}

/// A void value matches any value of its header.
fn parse_header_match(arguments: Table<'_>) -> Result<HeaderMatch, Refusal> {
    let mode = match arguments.entry(MATCH) {
        None => b"all",
        Some(Entry { value: Value::String(mode), .. }) => mode,
        Some(Entry { type_name, value, .. }) => {
            return Err(Refusal::invalid(format_args!(
                "Invalid x-match field type {type_name} (value {}); expected longstr",
                value.to_json()
            )));
        }
    };
    let rule = match mode {
        b"all" | b"all-with-x" => MatchRule::All,
        b"any" | b"any-with-x" => MatchRule::Any,
        _ => {
            return Err(Refusal::invalid(format_args!(
                "Invalid x-match field value <<\"{}\">>; expected all, any, all-with-x, or any-with-x",
                mode.escape_ascii()
            )));
        }
    };

    let compared = arguments.entries().filter(|Entry { name, .. }| {
        *name != MATCH.as_bytes() && (!name.starts_with(b"x-") || mode.ends_with(b"-with-x"))
    });

    HeaderMatch::new(rule, compared.map(|entry| Header::from_amqp(entry.name, entry.value)))
        .map_err(Refusal::invalid)
}
