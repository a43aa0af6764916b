//! Exchanges, and the topics that implement them.

use super::Resource;
use super::arguments::{Arguments, DURABLE_KEY, flag_annotation, stored_flag};
use super::names::{DEFAULT_EXCHANGE, is_reserved, parse_exchange_name};
use crate::codec::method::ExchangeDeclare;
use crate::codec::{Table, Value};
use crate::exception::{Exception, ReplyCode};
use quorate_machine::{Annotations, Routing, TopicConfig};
use quorate_types::{Filter, FilterKind, TopicName};

const TYPE_KEY: &str = "amqp.type";
const INTERNAL_KEY: &str = "amqp.internal";
const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

/// The exchanges that every virtual host has (§3.1.3).
const STANDARD_EXCHANGES: [(&str, ExchangeKind); 6] = [
    (DEFAULT_EXCHANGE, ExchangeKind::Direct),
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
];

/// Types that RabbitMQ or its plugins have, and Quorate lacks.
const UNSUPPORTED_TYPES: [&str; 5] =
    ["headers", "x-consistent-hash", "x-modulus-hash", "x-delayed-message", "x-message-deduplication"];

/// Arguments that change how an exchange treats messages, and that Quorate does not support.
const UNSUPPORTED_ARGUMENTS: [&str; 2] = ["x-deduplication-window", "x-key-from-routing-key"];

/// The type of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeKind {
    /// A binding matches a routing key that equals its key.
    Direct,
    /// Every binding matches every message.
    Fanout,
    /// The key of a binding is a pattern with `*` and `#`.
    Topic,
    /// Only the standard exchanges have this type, and they cannot be the source of a binding.
    Headers,
}

impl ExchangeKind {
    /// The type of the exchange with these annotations.
    pub fn of(annotations: &Annotations) -> Self {
        annotations.get(TYPE_KEY).and_then(Self::from_name).unwrap_or(Self::Topic)
    }

    /// The name in `exchange.declare`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
        }
    }

    /// The filter for a binding from an exchange of this type.
    ///
    /// # Errors
    /// 406 if the key has control characters, or the type is [`Self::Headers`].
    pub fn filter(self, binding_key: &str) -> Result<Filter, Exception> {
        let kind = match self {
            Self::Direct => FilterKind::Exact,
            Self::Fanout => FilterKind::All,
            Self::Topic => FilterKind::Pattern,
            Self::Headers => return Err(Exception::unsupported("bindings of a headers exchange")),
        };

        Filter::new(kind, binding_key).map_err(|error| ReplyCode::PreconditionFailed.because(error))
    }

    fn from_name(name: &str) -> Option<Self> {
        [Self::Direct, Self::Fanout, Self::Topic, Self::Headers].into_iter().find(|kind| kind.name() == name)
    }
}

/// A valid declaration of an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeDeclaration {
    /// The name of the exchange and of its topic.
    pub name: TopicName,
    /// The exchange that receives the messages that match no binding. It need not exist.
    pub alternate_exchange: Option<TopicName>,
    kind: ExchangeKind,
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
                kind,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments: Arguments::default(),
            })
        })
    }

    /// Whether the exchange with these annotations receives messages only from other exchanges.
    pub fn is_internal(annotations: &Annotations) -> bool {
        stored_flag(annotations, INTERNAL_KEY).unwrap_or(false)
    }

    pub(crate) fn parse(method: &ExchangeDeclare<'_>, virtual_host: &str) -> Result<Self, Exception> {
        let name = parse_exchange_name(method.exchange)?;
        let resource = Resource::exchange(name.as_str(), virtual_host);

        let type_name = String::from_utf8_lossy(method.kind);
        if UNSUPPORTED_TYPES.contains(&&*type_name) && !is_reserved(name.as_str()) {
            return Err(Exception::unsupported(format_args!("the exchange type '{type_name}'")));
        }
        let Some(kind) = ExchangeKind::from_name(&type_name) else {
            return Err(
                ReplyCode::PreconditionFailed.because(format_args!("unknown exchange type '{type_name}'"))
            );
        };

        if let Some(argument) = UNSUPPORTED_ARGUMENTS.iter().find(|name| method.arguments.get(name).is_some())
        {
            return Err(Exception::unsupported(format_args!("the argument '{argument}' of {resource}")));
        }

        Ok(Self {
            alternate_exchange: parse_alternate_exchange(method.arguments, resource)?,
            name,
            kind,
            durable: method.durable,
            auto_delete: method.auto_delete,
            internal: method.internal,
            arguments: Arguments::from_table(method.arguments),
        })
    }

    /// The settings of the exchange's topic.
    pub fn config(&self) -> TopicConfig {
        TopicConfig {
            routing: if self.name.as_str() == DEFAULT_EXCHANGE { Routing::Name } else { Routing::Filters },
            alternate_topic: self.alternate_exchange.clone(),
            delete_when_unused: self.auto_delete,
            ..TopicConfig::default()
        }
    }

    /// The annotations of the exchange's topic.
    pub fn annotations(&self) -> Annotations {
        let fields = [
            (TYPE_KEY.to_owned(), self.kind.name().to_owned()),
            flag_annotation(DURABLE_KEY, self.durable),
            flag_annotation(INTERNAL_KEY, self.internal),
        ];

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

        resource.check_equal("type", self.kind.name(), ExchangeKind::of(annotations).name())?;
        resource.check_equal(
            "durable",
            self.durable,
            stored_flag(annotations, DURABLE_KEY).unwrap_or(true),
        )?;
        resource.check_equal("auto_delete", self.auto_delete, config.delete_when_unused)?;
        resource.check_equal("internal", self.internal, Self::is_internal(annotations))?;

        self.arguments.check_equal(&Arguments::from_annotations(annotations), &[ALTERNATE_EXCHANGE], resource)
    }
}

fn parse_alternate_exchange(
    arguments: Table<'_>,
    resource: Resource<'_>,
) -> Result<Option<TopicName>, Exception> {
    let Some(argument) = arguments.entry(ALTERNATE_EXCHANGE) else { return Ok(None) };

    match argument.value {
        Value::String(b"") => parse_exchange_name(DEFAULT_EXCHANGE.as_bytes()).map(Some),
        Value::String(name) => parse_exchange_name(name).map(Some),
        _ => {
            let problem = format_args!("{{unacceptable_type,{}}}", argument.type_name);
            Err(resource.invalid_argument(ALTERNATE_EXCHANGE, problem))
        }
    }
}
