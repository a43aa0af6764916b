//! Streams: queues whose messages stay after an ack, and that each consumer reads from its own offset
//! (<https://www.rabbitmq.com/docs/streams>).
//!
//! The stream `NAME` is the topic `amq.stream.NAME`, which retains its messages. Exchanges forward messages to it, and the
//! default exchange does so for the routing key `NAME`. Each consumer has a *reader*: an exclusive queue that is bound to that
//! topic from the consumer's offset on.

use super::argument_reader::ArgumentReader;
use super::arguments::Arguments;
use super::names::{generate_name, parse_queue_name};
use super::queue_arguments::{COMPARED, MAX_LENGTH_BYTES, QUEUE_TYPE};
use super::{QueueDeclaration, Resource};
use crate::codec::Value;
use crate::codec::method::QueueDeclare;
use crate::exception::{Exception, ReplyCode};
use quorate_machine::QueueType;
use quorate_machine::{Annotations, TopicConfig};
pub use quorate_machine::{STREAM_PREFIX, stream_name, stream_topic};
use quorate_types::{Entropy, Millis, QueueName, TopicName};
use std::time::Duration;

/// The consumer argument with the start, and the header with the offset of a message.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";
const MAX_AGE: &str = "x-max-age";

const READER_PREFIX: &str = "amq.stream-reader.";

/// Whether the topic with this name is a stream.
pub fn is_stream_topic(topic: &str) -> bool {
    stream_name(topic).is_some()
}

/// Whether the queue with this name belongs to a consumer of a stream.
pub fn is_stream_reader(queue: &str) -> bool {
    queue.starts_with(READER_PREFIX)
}

/// A valid declaration of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDeclaration {
    /// The name of the stream.
    pub name: QueueName,
    /// The name of its topic.
    pub topic: TopicName,
    /// The settings of its topic.
    pub config: TopicConfig,
    arguments: Arguments,
}

impl StreamDeclaration {
    /// Whether a method declares a stream.
    pub fn is_requested(method: &QueueDeclare<'_>) -> bool {
        method.arguments.get(QUEUE_TYPE) == Some(Value::String(b"stream"))
    }

    /// Validates a declaration.
    ///
    /// # Errors
    /// 406 for a flag or an argument that a stream cannot have.
    pub fn parse(name: QueueName, method: &QueueDeclare<'_>, virtual_host: &str) -> Result<Self, Exception> {
        let resource = Resource::queue(name.as_str(), virtual_host);
        let arguments = ArgumentReader { table: method.arguments, resource };

        let properties = [
            ("auto-delete", method.auto_delete),
            ("exclusive-owner", method.exclusive),
            ("non-durable", !method.durable),
            ("server-named", method.queue.is_empty()),
        ];
        if let Some((property, _)) = properties.into_iter().find(|(_, is_set)| *is_set) {
            return Err(ReplyCode::PreconditionFailed
                .because(format_args!("invalid property '{property}' for {resource}")));
        }

        let is_refused = |name: &&str| *name != MAX_LENGTH_BYTES && method.arguments.get(name).is_some();
        if let Some(argument) = COMPARED.into_iter().find(is_refused) {
            return Err(ReplyCode::PreconditionFailed.because(format_args!(
                "invalid arg '{argument}' for {resource} of queue type rabbit_stream_queue"
            )));
        }

        let topic = stream_topic(&name)
            .ok_or_else(|| ReplyCode::PreconditionFailed.because("the name is too long for a stream"))?;
        let config = parse_arguments(arguments)?;

        Ok(Self { name, topic, config, arguments: Arguments::from_table(method.arguments) })
    }

    /// The annotations of the stream's topic.
    pub fn annotations(&self) -> Annotations {
        self.arguments.annotation().into_iter().collect()
    }

    /// Compares the declaration with the annotations of the existing topic.
    ///
    /// # Errors
    /// 406 for the first difference.
    pub fn check_equivalent(&self, annotations: &Annotations, virtual_host: &str) -> Result<(), Exception> {
        let resource = Resource::queue(self.name.as_str(), virtual_host);
        self.arguments.check_equal(
            &Arguments::from_annotations(annotations),
            &[MAX_AGE, MAX_LENGTH_BYTES],
            resource,
        )
    }

    /// The exception for this declaration if a queue has its name.
    pub fn differs_from_queue(&self, annotations: &Annotations, virtual_host: &str) -> Exception {
        let arguments = Arguments::from_annotations(annotations);
        let current = arguments.get(QUEUE_TYPE).and_then(|name| name.as_str()).unwrap_or("classic");

        Resource::queue(self.name.as_str(), virtual_host).inequivalent(
            QUEUE_TYPE,
            "'stream'",
            format_args!("'{current}'"),
        )
    }

    /// The reader for a new consumer of a stream.
    ///
    /// # Errors
    /// None, unless the server has a fault.
    pub fn reader(entropy: &dyn Entropy, virtual_host: &str) -> Result<QueueDeclaration, Exception> {
        let name = parse_queue_name(generate_name(READER_PREFIX, entropy).as_bytes())?;
        QueueDeclaration::internal(name, QueueType::StreamReader, virtual_host)
    }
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

impl StreamStart {
    pub(super) fn parse(arguments: ArgumentReader<'_>) -> Result<Self, Exception> {
        let start = match arguments.table.get(STREAM_OFFSET) {
            None | Some(Value::String(b"next")) => Some(Self::Next),
            Some(Value::String(b"first")) => Some(Self::Offset(0)),
            Some(Value::String(b"last")) => Some(Self::Last),
            Some(Value::String(age)) => parse_age(age).map(Self::Age),
            Some(Value::Integer(offset)) => u64::try_from(offset).ok().map(Self::Offset),
            Some(Value::Timestamp(seconds)) => Some(Self::Time(Millis::new(seconds.saturating_mul(1_000)))),
            Some(_) => None,
        };

        start.ok_or_else(|| arguments.invalid(STREAM_OFFSET, "invalid_stream_offset_arg"))
    }
}

/// The settings of the topic of a stream with these arguments.
pub(super) fn parse_arguments(arguments: ArgumentReader<'_>) -> Result<TopicConfig, Exception> {
    let retention_age = arguments.string(MAX_AGE)?.map(|age| parse_age(age).ok_or(age)).transpose();

    Ok(TopicConfig {
        retention_age: retention_age.map_err(|_| arguments.invalid(MAX_AGE, "invalid_max_age"))?,
        // Without limits, a stream keeps all messages.
        retention_bytes: arguments.count(MAX_LENGTH_BYTES)?.or(Some(u64::MAX)),
        ..TopicConfig::default()
    })
}

/// Parses a positive number with one of RabbitMQ's units, such as `7D`.
fn parse_age(text: &[u8]) -> Option<Duration> {
    const DAY: u64 = 24 * 60 * 60;

    let (unit, number) = text.split_last()?;
    let unit_secs = match unit {
        b'Y' => 365 * DAY,
        b'M' => 30 * DAY,
        b'D' => DAY,
        b'h' => 60 * 60,
        b'm' => 60,
        b's' => 1,
        _ => return None,
    };
    let number: u32 = std::str::from_utf8(number).ok()?.parse().ok()?;

    (number > 0).then(|| Duration::from_secs(u64::from(number) * unit_secs))
}
