//! The arguments of `basic.consume`. Unknown arguments are ignored, as in RabbitMQ.

use super::Resource;
use super::declarations::rabbitmq_problem;
use crate::codec::{Table, Value};
use crate::exception::Exception;
use quorate_topology::{Problem, parse_age, table};
use quorate_types::Millis;
use std::time::Duration;

/// The consumer argument with the start, and the header with the offset of a message.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";
const TIMEOUT: &str = "x-consumer-timeout";
const PRIORITY: &str = "x-priority";

/// The valid arguments of a consumer.
pub(crate) struct ConsumerArguments {
    pub(crate) priority: i32,
    pub(crate) ack_timeout: Option<Duration>,
    pub(crate) stream_start: StreamStart,
}

/// The first message that a consumer of a stream receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamStart {
    /// The next message that is published.
    #[default]
    Next,
    /// The newest message.
    Last,
    /// The message at this offset, or the oldest one after it. It need not be published yet.
    Offset(u64),
    /// The first message that was stored at or after this time.
    Time(Millis),
    /// The first message that is at most this old.
    Age(Duration),
}

impl ConsumerArguments {
    pub(crate) fn parse(table: Table<'_>, queue: Resource<'_>) -> Result<Self, Exception> {
        Ok(Self {
            priority: parse_priority(table, queue)?,
            ack_timeout: parse_timeout(table, queue)?,
            stream_start: StreamStart::parse(table, queue)?,
        })
    }
}

fn parse_priority(table: Table<'_>, queue: Resource<'_>) -> Result<i32, Exception> {
    let Some(argument) = table.entry(PRIORITY) else { return Ok(0) };
    let Value::Integer(priority) = argument.value else {
        return Err(queue
            .invalid_argument(PRIORITY, format_args!("\"expected integer, got {}\"", argument.type_name)));
    };

    Ok(i32::try_from(priority).unwrap_or(if priority < 0 { i32::MIN } else { i32::MAX }))
}

fn parse_timeout(table: Table<'_>, queue: Resource<'_>) -> Result<Option<Duration>, Exception> {
    let Some(argument) = table.entry(TIMEOUT) else { return Ok(None) };
    let parsed = match argument.value {
        Value::Integer(ms) => {
            table::CONSUMER_TIMEOUT.check(&ms.into()).map(|()| Duration::from_millis(ms.unsigned_abs()))
        }
        _ => Err(Problem::WrongType),
    };
    parsed.map(Some).map_err(|problem| {
        queue.invalid_argument(TIMEOUT, rabbitmq_problem(&problem, argument).unwrap_or_default())
    })
}

impl StreamStart {
    /// Reads `first`, `last`, `next`, or an age such as `7D`.
    pub fn from_text(text: &[u8]) -> Option<Self> {
        match text {
            b"first" => Some(Self::Offset(0)),
            b"last" => Some(Self::Last),
            b"next" => Some(Self::Next),
            age => parse_age(&String::from_utf8_lossy(age)).map(Self::Age),
        }
    }

    fn parse(table: Table<'_>, queue: Resource<'_>) -> Result<Self, Exception> {
        let start = match table.get(STREAM_OFFSET) {
            None => Some(Self::Next),
            Some(Value::String(text)) => Self::from_text(text),
            Some(Value::Integer(offset)) => u64::try_from(offset).ok().map(Self::Offset),
            Some(Value::Timestamp(seconds)) => Some(Self::Time(Millis::new(seconds.saturating_mul(1_000)))),
            Some(_) => None,
        };

        start.ok_or_else(|| queue.invalid_argument(STREAM_OFFSET, "invalid_stream_offset_arg"))
    }
}
