//! Exchanges, and the topics that implement them.

use super::Resource;
use super::argument_reader::ArgumentReader;
use super::arguments::{Arguments, DURABLE_KEY, flag_annotation, is_durable};
use super::names::{DEFAULT_EXCHANGE, parse_exchange_name};
use crate::codec::method::ExchangeDeclare;
use crate::exception::{Exception, ReplyCode};
use quorate_machine::{Annotations, HashInput, Routing, TopicConfig};
use quorate_types::{FilterKind, TopicName};
use std::time::Duration;

pub(super) const TYPE_KEY: &str = "amqp.type";
pub(super) const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
const CACHE_TTL: &str = "x-cache-ttl";
const CACHE_SIZE: &str = "x-cache-size";
pub(super) const DEDUPLICATION_WINDOW: &str = "x-deduplication-window";
const DELAYED_KIND: &str = "x-delayed-type";
pub(super) const KEY_FROM_ROUTING_KEY: &str = "x-key-from-routing-key";

/// The arguments that must be the same in every declaration of an exchange.
const COMPARED: [&str; 5] =
    [ALTERNATE_EXCHANGE, CACHE_TTL, DEDUPLICATION_WINDOW, DELAYED_KIND, KEY_FROM_ROUTING_KEY];

/// The type of RabbitMQ's plugin for delayed messages. The argument `x-delayed-type` says how it routes.
pub(super) const DELAYED_TYPE: &str = "x-delayed-message";

/// The type of the plugin rabbitmq-message-deduplication, which routes like a fanout exchange.
pub(super) const DEDUPLICATION_TYPE: &str = "x-message-deduplication";

/// The window of that type without `x-cache-ttl` and `x-cache-size`. An hour covers the retries of a publisher.
const CACHE_TTL_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// The window with only `x-cache-size`. Ten years stand for no limit.
const CACHE_TTL_UNLIMITED: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);

/// The exchanges that every virtual host has (§3.1.3).
const STANDARD_EXCHANGES: [(&str, ExchangeKind); 6] = [
    (DEFAULT_EXCHANGE, ExchangeKind::Direct),
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
];

/// Arguments with which RabbitMQ's consistent-hash exchange hashes something other than the routing key.
const HASH_HEADER: &str = "hash-header";
const HASH_PROPERTY: &str = "hash-property";

/// The way in which an exchange routes. For the standard types, this is the type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeKind {
    /// A binding matches a routing key that equals its key.
    Direct,
    /// Every binding matches every message.
    Fanout,
    /// The key of a binding is a pattern with `*` and `#`.
    Topic,
    /// The arguments of a binding are a condition on headers.
    Headers,
    /// A hash of the routing key, a header or a property selects one binding, whose key is its weight.
    ConsistentHash,
    /// Like `ConsistentHash`, but all bindings have the same weight.
    ModulusHash,
}

impl ExchangeKind {
    /// The kind of the exchange with these annotations.
    pub fn of(annotations: &Annotations) -> Self {
        let kind = match type_name(annotations) {
            DEDUPLICATION_TYPE => Some(Self::Fanout),
            DELAYED_TYPE => {
                let arguments = Arguments::from_annotations(annotations);
                arguments.get(DELAYED_KIND).and_then(|name| Self::from_name(name.as_str()?))
            }
            name => Self::from_name(name),
        };

        kind.unwrap_or(Self::Topic)
    }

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

    fn from_name(name: &str) -> Option<Self> {
        [Self::Direct, Self::Fanout, Self::Topic, Self::Headers, Self::ConsistentHash, Self::ModulusHash]
            .into_iter()
            .find(|kind| kind.name() == name)
    }
}

/// A valid declaration of an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeDeclaration {
    /// The name of the exchange and of its topic.
    pub name: TopicName,
    /// The exchange that receives the messages that match no binding. It need not exist.
    pub alternate_exchange: Option<TopicName>,
    type_name: &'static str,
    kind: ExchangeKind,
    hash_input: HashInput,
    deduplication_window: Option<Duration>,
    cache_size: Option<u32>,
    durable: bool,
    auto_delete: bool,
    internal: bool,
    arguments: Arguments,
}

impl ExchangeDeclaration {
    /// The exchanges that every virtual host has, including the default exchange.
    pub fn standard() -> impl Iterator<Item = Self> {
        STANDARD_EXCHANGES.into_iter().filter_map(|(name, kind)| {
            Some(Self {
                name: TopicName::parse(name).ok()?,
                alternate_exchange: None,
                type_name: kind.name(),
                kind,
                hash_input: HashInput::RoutingKey,
                deduplication_window: None,
                cache_size: None,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments: Arguments::default(),
            })
        })
    }

    /// The type in the declaration of the exchange with these annotations.
    pub fn type_of(annotations: &Annotations) -> &str {
        type_name(annotations)
    }

    /// Validates a declaration.
    ///
    /// # Errors
    /// 406 for an invalid name, type or argument. 403 for the default exchange.
    pub fn parse(method: &ExchangeDeclare<'_>, virtual_host: &str) -> Result<Self, Exception> {
        let name = parse_exchange_name(method.exchange)?;
        let resource = Resource::exchange(name.as_str(), virtual_host);

        let arguments = ArgumentReader { table: method.arguments, resource };

        let (type_name, kind) = match &*String::from_utf8_lossy(method.kind) {
            DEDUPLICATION_TYPE => (DEDUPLICATION_TYPE, ExchangeKind::Fanout),
            DELAYED_TYPE => (DELAYED_TYPE, parse_delayed_kind(arguments)?),
            other => parse_kind(other).map(|kind| (kind.name(), kind))?,
        };
        let hash_input = if kind == ExchangeKind::ConsistentHash {
            parse_hash_input(arguments)?
        } else {
            HashInput::RoutingKey
        };

        let TopicConfig { alternate_topic, message_id_window, .. } = parse_arguments(arguments, type_name)?;
        let cache_size = parse_cache_size(arguments)?;

        Ok(Self {
            alternate_exchange: alternate_topic,
            name,
            type_name,
            kind,
            hash_input,
            deduplication_window: message_id_window,
            cache_size,
            durable: method.durable,
            auto_delete: method.auto_delete,
            internal: method.internal,
            arguments: Arguments::from_table(method.arguments),
        })
    }

    /// The settings of the exchange's topic.
    pub fn config(&self) -> TopicConfig {
        TopicConfig {
            routing: match self.kind {
                _ if self.name.as_str() == DEFAULT_EXCHANGE => Routing::Name,
                ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash => Routing::Hash,
                _ => Routing::Filters,
            },
            hash_input: self.hash_input.clone(),
            alternate_topic: self.alternate_exchange.clone(),
            delete_when_unused: self.auto_delete,
            message_id_window: self.deduplication_window,
            message_ids_max: self.cache_size,
            is_internal: self.internal,
            has_delays: self.type_name == DELAYED_TYPE,
            ..TopicConfig::default()
        }
    }

    /// The annotations of the exchange's topic.
    pub fn annotations(&self) -> Annotations {
        let fields =
            [(TYPE_KEY.to_owned(), self.type_name.to_owned()), flag_annotation(DURABLE_KEY, self.durable)];

        fields.into_iter().chain(self.arguments.annotation()).collect()
    }

    /// Compares the declaration with the existing topic. Like RabbitMQ, this ignores unknown arguments.
    ///
    /// # Errors
    /// 406 for the first difference.
    pub fn check_equivalent(
        &self,
        config: &TopicConfig,
        annotations: &Annotations,
        virtual_host: &str,
    ) -> Result<(), Exception> {
        let resource = Resource::exchange(self.name.as_str(), virtual_host);

        resource.check_equal("type", self.type_name, type_name(annotations))?;
        resource.check_equal("durable", self.durable, is_durable(annotations))?;
        resource.check_equal("auto_delete", self.auto_delete, config.delete_when_unused)?;
        resource.check_equal("internal", self.internal, config.is_internal)?;

        self.arguments.check_equal(&Arguments::from_annotations(annotations), &COMPARED, resource)
    }
}

/// The type in the declaration of the exchange with these annotations.
pub(super) fn type_name(annotations: &Annotations) -> &str {
    annotations.get(TYPE_KEY).unwrap_or(ExchangeKind::Topic.name())
}

/// The settings that the arguments of an exchange of this type determine.
pub(super) fn parse_arguments(
    arguments: ArgumentReader<'_>,
    type_name: &str,
) -> Result<TopicConfig, Exception> {
    let message_id_window = if type_name == DEDUPLICATION_TYPE {
        let default =
            if parse_cache_size(arguments)?.is_some() { CACHE_TTL_UNLIMITED } else { CACHE_TTL_DEFAULT };
        arguments.duration(CACHE_TTL)?.or(Some(default))
    } else {
        arguments.duration(DEDUPLICATION_WINDOW)?
    };
    arguments.flag(KEY_FROM_ROUTING_KEY)?;

    Ok(TopicConfig {
        alternate_topic: arguments.exchange(ALTERNATE_EXCHANGE)?,
        message_id_window,
        ..TopicConfig::default()
    })
}

/// The plugin also accepts the number as a string.
pub(super) fn parse_cache_size(arguments: ArgumentReader<'_>) -> Result<Option<u32>, Exception> {
    let Some(value) = arguments.table.get(CACHE_SIZE) else { return Ok(None) };

    match String::from_utf8_lossy(&value.to_text().unwrap_or_default()).parse::<u64>() {
        Ok(size @ 1..) => Ok(Some(u32::try_from(size).unwrap_or(u32::MAX))),
        _ => Err(arguments.invalid(CACHE_SIZE, "must be a positive integer")),
    }
}

fn parse_hash_input(arguments: ArgumentReader<'_>) -> Result<HashInput, Exception> {
    let text = |name| Ok::<_, Exception>(arguments.string(name)?.map(String::from_utf8_lossy));

    match (text(HASH_HEADER)?, text(HASH_PROPERTY)?) {
        (None, None) => Ok(HashInput::RoutingKey),
        (Some(name), None) => {
            format!("header:{name}").parse().map_err(|error| arguments.invalid(HASH_HEADER, error))
        }
        (None, Some(name)) => match name.parse() {
            Ok(HashInput::RoutingKey | HashInput::Header(_)) | Err(_) => {
                Err(ReplyCode::PreconditionFailed.because(format_args!("Unsupported property: {name}")))
            }
            Ok(property) => Ok(property),
        },
        (Some(_), Some(_)) => {
            Err(ReplyCode::PreconditionFailed.because("hash-header and hash-property are mutually exclusive"))
        }
    }
}

fn parse_kind(name: &str) -> Result<ExchangeKind, Exception> {
    ExchangeKind::from_name(name)
        .ok_or_else(|| ReplyCode::PreconditionFailed.because(format_args!("unknown exchange type '{name}'")))
}

fn parse_delayed_kind(arguments: ArgumentReader<'_>) -> Result<ExchangeKind, Exception> {
    let Some(name) = arguments.string(DELAYED_KIND)? else {
        return Err(ReplyCode::PreconditionFailed
            .because(format_args!("Invalid argument, '{DELAYED_KIND}' must be an existing exchange type")));
    };

    parse_kind(&String::from_utf8_lossy(name))
}
