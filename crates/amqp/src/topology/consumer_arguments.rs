//! The arguments of `basic.consume`. Unknown arguments are ignored, as in RabbitMQ.

use super::argument_reader::ArgumentReader;
use super::queue_arguments::CONSUMER_TIMEOUT;
use super::{Resource, StreamStart};
use crate::codec::{Table, Value};
use crate::exception::Exception;
use std::time::Duration;

const PRIORITY: &str = "x-priority";

/// The valid arguments of a consumer.
pub(crate) struct ConsumerArguments {
    pub(crate) priority: i32,
    pub(crate) ack_timeout: Option<Duration>,
    pub(crate) stream_start: StreamStart,
}

impl ConsumerArguments {
    pub(crate) fn parse(table: Table<'_>, queue: Resource<'_>) -> Result<Self, Exception> {
        let arguments = ArgumentReader { table, resource: queue };

        Ok(Self {
            priority: parse_priority(arguments)?,
            ack_timeout: arguments.duration(CONSUMER_TIMEOUT)?,
            stream_start: StreamStart::parse(arguments)?,
        })
    }
}

fn parse_priority(arguments: ArgumentReader<'_>) -> Result<i32, Exception> {
    let Some(argument) = arguments.table.entry(PRIORITY) else { return Ok(0) };
    let Value::Integer(priority) = argument.value else {
        return Err(
            arguments.invalid(PRIORITY, format_args!("\"expected integer, got {}\"", argument.type_name))
        );
    };

    Ok(i32::try_from(priority).unwrap_or(if priority < 0 { i32::MIN } else { i32::MAX }))
}
