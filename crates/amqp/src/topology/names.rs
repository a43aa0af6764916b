//! The names of exchanges and queues.

use crate::exception::{Exception, ReplyCode};
pub use quorate_machine::DEFAULT_EXCHANGE;
use quorate_machine::Link;
pub(crate) use quorate_types::DIRECT_REPLY_TO;
use quorate_types::{Entropy, NameError, QueueName, TopicName};

/// The start of a *reply address*: the name of the exclusive queue that stands for the pseudo-queue for one consumer.
const REPLY_ADDRESS_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The start of the name of a queue in which a link keeps its checkpoint.
pub const LINK_QUEUE_PREFIX: &str = Link::QUEUE_PREFIX;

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

pub(super) fn generate_reply_address(entropy: &dyn Entropy) -> Result<QueueName, Exception> {
    parse_queue_name(generate_name(REPLY_ADDRESS_PREFIX, entropy).as_bytes())
}

/// The exchange that a delivery names for a message that was published to `topic`.
pub(crate) fn exchange_of_topic(topic: &str) -> &[u8] {
    if topic == DEFAULT_EXCHANGE { b"" } else { topic.as_bytes() }
}

/// Returns `prefix` followed by random characters.
pub(crate) fn generate_name(prefix: &str, entropy: &dyn Entropy) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    let bytes = std::iter::repeat_with(|| entropy.next_u64()).flat_map(u64::to_le_bytes);
    let characters = bytes.map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]));

    prefix.chars().chain(characters.take(RANDOM_CHARACTERS)).collect()
}

pub(crate) fn parse_queue_name(name: &[u8]) -> Result<QueueName, Exception> {
    parse_name(name, QueueName::parse)
}

/// Parses the name of an exchange that is declared, deleted or bound. The default exchange allows none of these.
pub(crate) fn parse_exchange_name(name: &[u8]) -> Result<TopicName, Exception> {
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
