//! Policies: arguments for all queues or exchanges whose names match a pattern (<https://www.rabbitmq.com/docs/policies>).

use super::argument_reader::ArgumentReader;
use super::exchange::ALTERNATE_EXCHANGE;
use super::federation::{self, FEDERATION_KEYS};
use super::queue_arguments::DEAD_LETTER_EXCHANGE;
use super::{Resource, exchange, queue_arguments, stream};
use crate::codec::TableBuilder;
use crate::exception::{Exception, ReplyCode};
use quorate_machine::Backoff;
use quorate_machine::{Policy, PolicyKind, PolicyValue};
use quorate_types::Limits;
use serde_json::{Map, Value as Json};

/// The keys of which the lowest value applies. An operator policy can set only these, and `overflow`.
pub(super) const LIMIT_KEYS: [&str; 5] =
    ["delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl"];

const OTHER_QUEUE_KEYS: [&str; 11] = [
    "consumer-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "deduplication-window",
    "delayed-retry-max",
    "delayed-retry-min",
    "delayed-retry-type",
    "keep-dead-letters",
    "key-ordered",
    "overflow",
];
const EXCHANGE_KEYS: [&str; 3] = [ALTERNATE_EXCHANGE, "deduplication-window", "key-from-routing-key"];
const STREAM_KEYS: [&str; 2] = ["max-age", "max-length-bytes"];

/// Keys that tune how RabbitMQ stores and places a queue. They are stored and ignored, because no client can see their effect.
const TUNING_KEYS: [&str; 10] = [
    "initial-cluster-size",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "stream-filter-size-bytes",
    "stream-max-segment-size-bytes",
    "target-group-size",
];

/// Why a policy of this kind cannot have a key. `None` if it can.
pub fn problem_with_key(kind: PolicyKind, key: &str) -> Option<&'static str> {
    let is_known = ObjectType::ALL.iter().any(|object| object.has_key(key));

    match key {
        _ if TUNING_KEYS.contains(&key) || LIMIT_KEYS.contains(&key) || key == "overflow" => None,
        _ if is_known => (kind == PolicyKind::Operator).then_some("an operator policy cannot have this key"),
        _ if key.starts_with("ha-") => Some("every queue is replicated, so it needs no mirroring"),
        _ => Some("Quorate does not know this key"),
    }
}

/// The types of object that a policy can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectType {
    /// An exchange.
    Exchange,
    /// A queue of the type `classic`.
    ClassicQueue,
    /// A queue of the type `quorum`.
    QuorumQueue,
    /// A stream.
    Stream,
}

impl ObjectType {
    const ALL: [Self; 4] = [Self::Exchange, Self::ClassicQueue, Self::QuorumQueue, Self::Stream];

    /// Whether [`Policy::apply_to`] includes objects of this type.
    pub fn is_selected_by(self, policy: &Policy) -> bool {
        match policy.apply_to.as_str() {
            "all" => true,
            "exchanges" => self == Self::Exchange,
            "queues" => self != Self::Exchange,
            "classic_queues" => self == Self::ClassicQueue,
            "quorum_queues" => self == Self::QuorumQueue,
            "streams" => self == Self::Stream,
            _ => false,
        }
    }

    /// Whether a key of a policy has an effect on such an object.
    pub(super) fn has_key(self, key: &str) -> bool {
        match self {
            Self::Stream => STREAM_KEYS.contains(&key),
            _ if FEDERATION_KEYS.contains(&key) => true,
            Self::Exchange => EXCHANGE_KEYS.contains(&key),
            // RabbitMQ ignores this key, so an imported policy must not begin to drop messages.
            Self::ClassicQueue if key == "delivery-limit" => false,
            Self::ClassicQueue | Self::QuorumQueue => {
                LIMIT_KEYS.contains(&key) || OTHER_QUEUE_KEYS.contains(&key)
            }
        }
    }
}

/// The keys and values of a policy. A key is the name of an argument without `x-`.
pub fn definition_json(policy: &Policy) -> Map<String, Json> {
    let pairs = policy.definition.clone().into_iter().map(|(key, value)| match value {
        PolicyValue::Flag(is_set) => (key, is_set.into()),
        PolicyValue::Integer(number) => (key, number.into()),
        PolicyValue::Text(text) => (key, text.into()),
    });

    pairs.collect()
}

/// Checks [`Policy::apply_to`] and the values of the known keys.
///
/// # Errors
/// 406 for the first invalid value.
pub fn check_policy_values(policy: &Policy, virtual_host: &str) -> Result<(), Exception> {
    if !ObjectType::ALL.into_iter().any(|object| object.is_selected_by(policy)) {
        let choices = "all, exchanges, queues, classic_queues, quorum_queues or streams";
        return Err(ReplyCode::PreconditionFailed.because(format_args!("apply-to must be {choices}")));
    }

    // The exchange for a dead-letter routing key may come from a queue's own arguments.
    let mut arguments = Map::from_iter([(DEAD_LETTER_EXCHANGE.to_owned(), "".into())]);
    arguments.extend(arguments_of(&definition_json(policy)));

    let table = TableBuilder::from_json(&arguments);
    let reader =
        ArgumentReader { table: table.table(), resource: Resource::policy(&policy.name, virtual_host) };
    exchange::parse_arguments(reader, "topic")?;
    stream::parse_arguments(reader)?;
    federation::check_arguments(reader)?;

    match queue_arguments::parse(reader)?.backoff {
        Backoff::Linear { step, max } if !(step..=Limits::NACK_DELAY_MAX).contains(&max) => {
            Err(reader.invalid("delayed-retry-max", "must be between delayed-retry-min and 7 days"))
        }
        _ => Ok(()),
    }
}

/// The arguments that have the same meaning as the definition of a policy.
pub(super) fn arguments_of(definition: &Map<String, Json>) -> Map<String, Json> {
    definition.iter().map(|(key, value)| (argument_of(key), value.clone())).collect()
}

/// The argument that has the same meaning as a key of a policy.
pub(super) fn argument_of(key: &str) -> String {
    if key == ALTERNATE_EXCHANGE { key.to_owned() } else { format!("x-{key}") }
}
