//! The ways in which a topic compares its bindings with a message.

use super::TopicConfig;
use quorate_types::FilterKind;
use serde::{Deserialize, Serialize};

/// The way in which an exchange routes. For the standard types, this is the type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExchangeKind {
    /// A binding matches a routing key that equals its key.
    Direct,
    /// Every binding matches every message.
    Fanout,
    /// The key of a binding is a pattern with `*` and `#`.
    #[default]
    Topic,
    /// The arguments of a binding are a condition on headers.
    Headers,
    /// A hash of the routing key, a header or a property selects one binding, whose key is its weight.
    ConsistentHash,
    /// Like `ConsistentHash`, but all bindings have the same weight.
    ModulusHash,
}

impl ExchangeKind {
    /// How the key of a binding is compared with a routing key.
    pub const fn filter_kind(self) -> FilterKind {
        match self {
            Self::Direct | Self::ConsistentHash => FilterKind::Exact,
            Self::Fanout | Self::Headers | Self::ModulusHash => FilterKind::All,
            Self::Topic => FilterKind::Pattern,
        }
    }

    /// The name in `exchange.declare`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
            Self::ModulusHash => "x-modulus-hash",
        }
    }

    pub(super) fn of_type(name: &str) -> Self {
        let others = [Self::Direct, Self::Fanout, Self::Headers, Self::ConsistentHash, Self::ModulusHash];
        match name {
            TopicConfig::BY_NAME_TYPE => Self::Direct,
            "x-message-deduplication" => Self::Fanout,
            _ => others.into_iter().find(|kind| kind.name() == name).unwrap_or_default(),
        }
    }
}
