//! The names of the objects that the broker creates itself. They follow RabbitMQ, which reserves the prefix `amq.`.

use crate::TopicConfig;
use quorate_types::{DEFAULT_EXCHANGE, Entropy, QueueName, Refusal, STREAM_PREFIX, TopicName};

/// The names and types of the exchanges that every virtual host has (AMQP 0-9-1 §3.1.3). They are deleted only with it.
pub const STANDARD_EXCHANGES: [(&str, &str); 6] = [
    (DEFAULT_EXCHANGE, TopicConfig::BY_NAME_TYPE),
    ("amq.direct", "direct"),
    ("amq.fanout", "fanout"),
    ("amq.topic", "topic"),
    ("amq.headers", "headers"),
    ("amq.match", "headers"),
];
/// The start of the name of a *reader*: the exclusive queue through which one consumer reads a stream.
pub const STREAM_READER_PREFIX: &str = "amq.stream-reader.";
/// The start of a *reply address*: the name of the exclusive queue that stands for the pseudo-queue for one consumer.
pub const REPLY_ADDRESS_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The start of the name of a queue in which a link keeps its checkpoint.
pub const LINK_QUEUE_PREFIX: &str = "amq.link.";

/// Number of random characters in a generated name, as in RabbitMQ. They hold 132 bits.
const RANDOM_CHARACTERS: usize = 22;

/// Whether only the server may create a queue or an exchange with this name.
pub fn is_reserved(name: &str) -> bool {
    name.starts_with("amq.")
}

/// Whether a queue with this name receives the direct replies of a channel.
pub fn is_reply_address(name: &QueueName) -> bool {
    name.as_str().starts_with(REPLY_ADDRESS_PREFIX)
}

/// Whether a link keeps its checkpoint in the queue with this name. No policy applies to such a queue.
pub fn is_link_queue(name: &str) -> bool {
    name.starts_with(LINK_QUEUE_PREFIX)
}

/// Whether a shovel or a federated exchange collects its messages in the queue with this name.
pub fn is_collecting_queue(name: &str) -> bool {
    name.starts_with("quorate.link.") || (name.starts_with("federation: ") && name.contains(" -> quorate "))
}

/// Returns `prefix` followed by random characters.
pub fn generate_name(prefix: &str, entropy: &dyn Entropy) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    let bytes = std::iter::repeat_with(|| entropy.next_u64()).flat_map(u64::to_le_bytes);
    let characters = bytes.map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]));

    prefix.chars().chain(characters.take(RANDOM_CHARACTERS)).collect()
}

/// The topic of the stream with this name. `None` if the name is too long for a stream.
pub fn stream_topic(name: &QueueName) -> Option<TopicName> {
    TopicName::parse(&format!("{STREAM_PREFIX}{name}")).ok()
}

/// The name of the stream with this topic. `None` for other topics.
pub fn stream_name(topic: &str) -> Option<&str> {
    topic.strip_prefix(STREAM_PREFIX)
}

/// Whether the topic with this name is a stream.
pub fn is_stream_topic(topic: &str) -> bool {
    stream_name(topic).is_some()
}

/// Whether the queue with this name belongs to a consumer of a stream.
pub fn is_stream_reader(queue: &str) -> bool {
    queue.starts_with(STREAM_READER_PREFIX)
}

/// The name in AMQP, which is empty for the default exchange.
pub fn exchange_name(topic: &str) -> &str {
    if topic == DEFAULT_EXCHANGE { "" } else { topic }
}

/// Whether this is one of the [`STANDARD_EXCHANGES`].
pub fn is_standard_exchange(name: &str) -> bool {
    STANDARD_EXCHANGES.iter().any(|(standard, _)| *standard == name)
}

/// A new name for a queue that the broker creates.
///
/// # Errors
/// None, unless the prefix is invalid.
pub fn generate_queue_name(prefix: &str, entropy: &dyn Entropy) -> Result<QueueName, Refusal> {
    QueueName::parse(&generate_name(prefix, entropy)).map_err(Refusal::invalid)
}
