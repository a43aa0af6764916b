//! Policies: arguments for all queues or exchanges whose names match a pattern (<https://www.rabbitmq.com/docs/policies>).

use super::argument_reader::ArgumentReader;
use super::exchange::ALTERNATE_EXCHANGE;
use super::federation;
use super::queue_arguments::DEAD_LETTER_EXCHANGE;
use super::{Resource, exchange, queue_arguments, stream};
use crate::codec::TableBuilder;
use crate::exception::{Exception, ReplyCode};
use quorate_machine::Backoff;
use quorate_machine::{Policy, PolicyKind, PolicyValue};
use quorate_types::Limits;
use serde_json::{Map, Value as Json};

/// Sets of [`ObjectType`]s.
const NONE: u8 = 0;
const EXCHANGE: u8 = ObjectType::Exchange as u8;
const CLASSIC: u8 = ObjectType::ClassicQueue as u8;
const QUORUM: u8 = ObjectType::QuorumQueue as u8;
const STREAM: u8 = ObjectType::Stream as u8;

/// A key of a policy.
struct Key {
    name: &'static str,
    /// The types on which it has an effect.
    affects: u8,
    /// The types for which RabbitMQ skips the whole policy, and takes the next one that matches.
    excludes: u8,
    /// Whether the lowest of its values applies.
    is_limit: bool,
}

/// The exclusions follow RabbitMQ 4.2.
const KEYS: &[Key] = &[
    limit("delivery-limit", QUORUM).excludes(CLASSIC | STREAM),
    limit("expires", CLASSIC | QUORUM).excludes(STREAM),
    limit("max-length", CLASSIC | QUORUM).excludes(STREAM),
    limit("max-length-bytes", CLASSIC | QUORUM | STREAM),
    limit("message-ttl", CLASSIC | QUORUM).excludes(STREAM),
    key(ALTERNATE_EXCHANGE, EXCHANGE),
    key("consumer-timeout", CLASSIC | QUORUM),
    key("dead-letter-exchange", CLASSIC | QUORUM).excludes(STREAM),
    key("dead-letter-routing-key", CLASSIC | QUORUM).excludes(STREAM),
    key("dead-letter-strategy", QUORUM).excludes(CLASSIC | STREAM),
    key("deduplication-window", EXCHANGE | CLASSIC | QUORUM),
    key("delayed-retry-max", CLASSIC | QUORUM),
    key("delayed-retry-min", CLASSIC | QUORUM),
    key("delayed-retry-type", CLASSIC | QUORUM),
    key(federation::UPSTREAM, EXCHANGE | CLASSIC | QUORUM),
    key(federation::UPSTREAM_SET, EXCHANGE | CLASSIC | QUORUM),
    key("keep-dead-letters", CLASSIC | QUORUM),
    key("key-from-routing-key", EXCHANGE),
    key("key-ordered", CLASSIC | QUORUM),
    key("max-age", STREAM).excludes(CLASSIC | QUORUM),
    key("overflow", CLASSIC | QUORUM).excludes(STREAM),
    // These tune how RabbitMQ stores and replicates a queue.
    key("consumer-disconnected-timeout", NONE),
    key("initial-cluster-size", NONE).excludes(CLASSIC | QUORUM),
    key("max-in-memory-bytes", NONE).excludes(CLASSIC | STREAM),
    key("max-in-memory-length", NONE).excludes(CLASSIC | STREAM),
    key("queue-leader-locator", NONE),
    key("queue-master-locator", NONE).excludes(QUORUM | STREAM),
    key("queue-mode", NONE).excludes(QUORUM | STREAM),
    key("queue-version", NONE),
    key("stream-filter-size-bytes", NONE),
    key("stream-max-segment-size-bytes", NONE).excludes(CLASSIC | QUORUM),
    key("target-group-size", NONE).excludes(CLASSIC | STREAM),
];

const fn key(name: &'static str, affects: u8) -> Key {
    Key { name, affects, excludes: NONE, is_limit: false }
}

const fn limit(name: &'static str, affects: u8) -> Key {
    Key { is_limit: true, ..key(name, affects) }
}

impl Key {
    const fn excludes(self, excludes: u8) -> Self {
        Self { excludes, ..self }
    }

    fn named(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }
}

/// Why a policy of this kind cannot have a key. `None` if it can.
pub fn problem_with_key(kind: PolicyKind, name: &str) -> Option<&'static str> {
    match Key::named(name) {
        Some(key) if key.is_limit || key.affects == NONE || name == "overflow" => None,
        Some(_) => (kind == PolicyKind::Operator).then_some("an operator policy cannot have this key"),
        None if name.starts_with("ha-") => Some("every queue is replicated, so it needs no mirroring"),
        None => Some("Quorate does not know this key"),
    }
}

/// Whether the lowest value of a key applies.
pub(super) fn is_limit(name: &str) -> bool {
    Key::named(name).is_some_and(|key| key.is_limit)
}

/// The types of object that a policy can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectType {
    /// An exchange.
    Exchange = 1,
    /// A queue of the type `classic`.
    ClassicQueue = 2,
    /// A queue of the type `quorum`.
    QuorumQueue = 4,
    /// A stream.
    Stream = 8,
}

impl ObjectType {
    const ALL: [Self; 4] = [Self::Exchange, Self::ClassicQueue, Self::QuorumQueue, Self::Stream];

    /// Whether a policy can apply to objects of this type, if its pattern matches.
    pub fn accepts(self, policy: &Policy) -> bool {
        let mut keys = policy.definition.keys().filter_map(|name| Key::named(name));

        self.is_selected_by(policy) && keys.all(|key| key.excludes & self as u8 == 0)
    }

    /// Whether [`Policy::apply_to`] includes objects of this type.
    fn is_selected_by(self, policy: &Policy) -> bool {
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
    pub(super) fn has_key(self, name: &str) -> bool {
        Key::named(name).is_some_and(|key| key.affects & self as u8 != 0)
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
