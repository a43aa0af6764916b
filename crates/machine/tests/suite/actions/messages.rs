//! The messages of random publishes and scans, and the strategies that generate them.

use super::generate::mostly;
use super::{Name, Names};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_machine::{KeyHash, MessageOptions};
use quorate_types::Millis;

/// The messages that a request publishes to one topic.
#[derive(Clone, Debug)]
pub(crate) struct Publication {
    pub(crate) topic: Name,
    pub(crate) runs: Vec<Run>,
    pub(crate) mandatory: bool,
}

/// Consecutive messages with the same routing key and options.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) routing_key: Name,
    pub(crate) count: u32,
    pub(crate) options: Options,
}

/// A message that the leader finds in a scan.
#[derive(Clone, Debug)]
pub(crate) struct ScannedMessage {
    pub(crate) routing_key: Name,
    /// Whether the message has the header that some filters select.
    pub(crate) has_header: bool,
    pub(crate) options: Options,
}

/// [`MessageOptions`] with small numbers in place of hashes, so that a failing case is readable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) key: Option<u8>,
    pub(crate) tombstone: bool,
    pub(crate) message_id: Option<u8>,
    pub(crate) is_id_from_header: bool,
    pub(crate) priority: u8,
    pub(crate) ttl_ms: u64,
    pub(crate) deliver_at_ms: u64,
    pub(crate) delay_ms: u64,
}

impl From<Options> for MessageOptions {
    fn from(options: Options) -> Self {
        Self {
            id_ttl_ms: 0,
            key: hash(options.key),
            tombstone: options.tombstone,
            message_id: hash(options.message_id),
            is_id_from_header: options.is_id_from_header,
            priority: options.priority,
            ttl_ms: options.ttl_ms,
            deliver_at: Millis::new(options.deliver_at_ms),
            delay_ms: options.delay_ms,
            mqtt: None,
        }
    }
}

fn hash(number: Option<u8>) -> KeyHash {
    number.map_or(KeyHash::NONE, |number| KeyHash::of(&[number]))
}

prop_compose! {
    /// Generates a few runs without options.
    pub(super) fn plain_publication(names: &'static Names, mandatory_probability: f64)(
        topic in select(names.topics),
        runs in vec(run(names, Just(Options::default())), 1..4),
        mandatory in prop::bool::weighted(mandatory_probability),
    ) -> Publication {
        Publication { topic, runs, mandatory }
    }
}

prop_compose! {
    pub(super) fn publication_with_options(names: &'static Names)(
        topic in select(names.topics),
        runs in vec(run(names, options(names)), 1..5),
        mandatory in prop::bool::weighted(0.1),
    ) -> Publication {
        Publication { topic, runs, mandatory }
    }
}

prop_compose! {
    /// Generates one message with options.
    pub(super) fn single_message(names: &'static Names)(
        topic in select(names.topics),
        routing_key in select(names.routing_keys),
        options in options(names),
    ) -> Publication {
        Publication { topic, runs: vec![Run { routing_key, count: 1, options }], mandatory: false }
    }
}

prop_compose! {
    /// Prefers the first routing key, which most filters select.
    pub(super) fn scanned_message(names: &'static Names)(
        routing_key in prop_oneof![Just(names.routing_keys[0]), select(names.routing_keys)],
        has_header in any::<bool>(),
        options in prop_oneof![Just(Options::default()), options(names)],
    ) -> ScannedMessage {
        ScannedMessage { routing_key, has_header, options }
    }
}

fn run(names: &'static Names, options: impl Strategy<Value = Options>) -> impl Strategy<Value = Run> {
    let count = mostly(1u32..4, 4..6);

    (select(names.routing_keys), count, options).prop_map(|(routing_key, count, options)| Run {
        routing_key,
        count,
        options,
    })
}

prop_compose! {
    fn options(names: &'static Names)(
        key in option::weighted(0.65, 0..names.keys),
        tombstone in prop::bool::weighted(0.15),
        message_id in option::weighted(0.3, 0..names.message_ids),
        is_id_from_header in any::<bool>(),
        priority in prop_oneof![4 => Just(0), 20 => 0u8..10, 1 => Just(u8::MAX)],
        ttl_ms in option::weighted(0.35, mostly(1u64..12_000, 12_000..20_000)),
        deliver_at_ms in option::weighted(0.17, mostly(0u64..20_000, 20_000..90_000)),
        delay_ms in option::weighted(0.17, mostly(0u64..4_000, 4_000..9_000)),
    ) -> Options {
        Options {
            key,
            tombstone: tombstone && key.is_some(),
            message_id,
            is_id_from_header: is_id_from_header && message_id.is_some(),
            priority,
            ttl_ms: ttl_ms.unwrap_or(0),
            deliver_at_ms: deliver_at_ms.unwrap_or(0),
            delay_ms: delay_ms.unwrap_or(0),
        }
    }
}
