//! Policies: arguments for all queues or exchanges whose names match a pattern (<https://www.rabbitmq.com/docs/policies>).
//!
//! Each policy is an annotation of the default exchange's topic, so it is replicated and backed up with its virtual host.

use super::argument_reader::ArgumentReader;
use super::exchange::ALTERNATE_EXCHANGE;
use super::queue_arguments::{DEAD_LETTER_EXCHANGE, QUEUE_TYPE};
use super::{Arguments, Resource, exchange, queue_arguments, stream};
use crate::codec::TableBuilder;
use crate::exception::{Exception, ReplyCode};
use quorate_machine::{AnnotationChange, Annotations, Backoff};
use quorate_types::Limits;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

/// The keys of which the lowest value applies. An operator policy can set only these, and `overflow`.
pub(super) const LIMIT_KEYS: [&str; 5] =
    ["delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl"];

const OTHER_QUEUE_KEYS: [&str; 10] = [
    "consumer-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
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

/// The two sets of policies. At most one policy of each set applies to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    /// An ordinary policy.
    User,
    /// A policy that sets upper limits, which neither arguments nor ordinary policies can raise.
    Operator,
}

impl PolicyKind {
    /// The policies of this kind in the annotations of a default exchange, sorted by name.
    pub fn stored(self, annotations: &Annotations) -> impl Iterator<Item = Policy> {
        let stored = annotations.iter().filter(move |(key, _)| key.starts_with(self.key_prefix()));

        stored.filter_map(|(_, json)| serde_json::from_str(json).ok())
    }

    /// The change that stores a policy, or that deletes it with `None`.
    pub fn store(self, name: &str, policy: Option<&Policy>) -> AnnotationChange {
        let value = policy.map(|policy| serde_json::json!(policy).to_string());

        AnnotationChange { key: format!("{}{name}", self.key_prefix()), value }
    }

    /// Why a policy of this kind cannot have a key. `None` if it can.
    pub fn problem_with_key(self, key: &str) -> Option<&'static str> {
        let is_known = ObjectType::ALL.iter().any(|object| object.has_key(key));

        match key {
            _ if TUNING_KEYS.contains(&key) || LIMIT_KEYS.contains(&key) || key == "overflow" => None,
            _ if is_known => (self == Self::Operator).then_some("an operator policy cannot have this key"),
            _ if key.starts_with("ha-") => Some("every queue is replicated, so it needs no mirroring"),
            _ if key.starts_with("federation-") => Some("Quorate has no federation"),
            _ => Some("Quorate does not know this key"),
        }
    }

    fn key_prefix(self) -> &'static str {
        match self {
            Self::User => "amqp.policies.",
            Self::Operator => "amqp.operator-policies.",
        }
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

    /// The type of the queue with these annotations. `default_type` is the virtual host's type for queues that name none.
    pub fn of_queue(annotations: &Annotations, default_type: Option<&str>) -> Self {
        match Arguments::from_annotations(annotations).get(QUEUE_TYPE).and_then(Json::as_str).or(default_type)
        {
            Some("quorum") => Self::QuorumQueue,
            _ => Self::ClassicQueue,
        }
    }

    /// Whether a key of a policy has an effect on such an object.
    pub(super) fn has_key(self, key: &str) -> bool {
        match self {
            Self::Exchange => EXCHANGE_KEYS.contains(&key),
            Self::Stream => STREAM_KEYS.contains(&key),
            // RabbitMQ ignores this key, so an imported policy must not begin to drop messages.
            Self::ClassicQueue if key == "delivery-limit" => false,
            Self::ClassicQueue | Self::QuorumQueue => {
                LIMIT_KEYS.contains(&key) || OTHER_QUEUE_KEYS.contains(&key)
            }
        }
    }
}

/// A policy, with RabbitMQ's field names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Policy {
    /// The name, which is unique among the policies of one kind in a virtual host.
    pub name: String,
    /// A regular expression that can match anywhere in a name.
    pub pattern: String,
    /// `all`, `exchanges`, `queues`, `classic_queues`, `quorum_queues` or `streams`.
    pub apply_to: String,
    /// Of the matching policies, only the one with the highest priority applies.
    pub priority: i64,
    /// The keys and their values. A key is the name of an argument without `x-`.
    pub definition: Map<String, Json>,
}

impl Policy {
    /// Whether [`Self::apply_to`] includes objects of this type.
    pub fn applies_to(&self, object: ObjectType) -> bool {
        match self.apply_to.as_str() {
            "all" => true,
            "exchanges" => object == ObjectType::Exchange,
            "queues" => object != ObjectType::Exchange,
            "classic_queues" => object == ObjectType::ClassicQueue,
            "quorum_queues" => object == ObjectType::QuorumQueue,
            "streams" => object == ObjectType::Stream,
            _ => false,
        }
    }

    /// Checks [`Self::apply_to`] and the values of the known keys.
    ///
    /// # Errors
    /// 406 for the first invalid value.
    pub fn check_values(&self, virtual_host: &str) -> Result<(), Exception> {
        if !ObjectType::ALL.into_iter().any(|object| self.applies_to(object)) {
            let choices = "all, exchanges, queues, classic_queues, quorum_queues or streams";
            return Err(ReplyCode::PreconditionFailed.because(format_args!("apply-to must be {choices}")));
        }

        // The exchange for a dead-letter routing key may come from a queue's own arguments.
        let mut arguments = Map::from_iter([(DEAD_LETTER_EXCHANGE.to_owned(), "".into())]);
        arguments.extend(self.definition.iter().map(|(key, value)| (argument_of(key), value.clone())));

        let table = TableBuilder::from_json(&arguments);
        let reader =
            ArgumentReader { table: table.table(), resource: Resource::policy(&self.name, virtual_host) };
        exchange::parse_arguments(reader, "topic")?;
        stream::parse_arguments(reader)?;

        match queue_arguments::parse(reader)?.backoff {
            Backoff::Linear { step, max } if !(step..=Limits::NACK_DELAY_MAX).contains(&max) => {
                Err(reader.invalid("delayed-retry-max", "must be between delayed-retry-min and 7 days"))
            }
            _ => Ok(()),
        }
    }
}

/// The argument that has the same meaning as a key of a policy.
pub(super) fn argument_of(key: &str) -> String {
    if key == ALTERNATE_EXCHANGE { key.to_owned() } else { format!("x-{key}") }
}
