//! Queues, and the subscriptions that implement them.

use super::Resource;
use super::arguments::{Arguments, DURABLE_KEY, flag_annotation, stored_flag};
use crate::codec::method::QueueDeclare;
use crate::codec::{Entry, Table, Value};
use crate::exception::Exception;
use quorate_machine::{
    Annotations, Backoff, DeadLetterLimits, Lifetime, Owner, SubscriptionConfig, SubscriptionKind,
};
use quorate_types::SubscriptionName;
use std::time::Duration;

const EXPIRES: &str = "x-expires";
const QUEUE_TYPE: &str = "x-queue-type";
const SINGLE_ACTIVE_CONSUMER: &str = "x-single-active-consumer";

/// The longest `x-expires` that RabbitMQ accepts: ten years.
const EXPIRES_MS_MAX: i64 = 315_360_000_000;

/// Arguments that change how a queue treats messages, and that Quorate does not support. Other unknown arguments are
/// ignored, as in RabbitMQ.
const UNSUPPORTED_ARGUMENTS: [&str; 16] = [
    "x-consumer-timeout",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delayed-retry-max",
    "x-delayed-retry-min",
    "x-delayed-retry-type",
    "x-delivery-limit",
    "x-keep-dead-letters",
    "x-key-ordered",
    "x-max-age",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
];

/// A valid declaration of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDeclaration {
    /// The name of the queue and of its subscription.
    pub name: SubscriptionName,
    /// Whether the queue belongs to the connection that declares it.
    pub exclusive: bool,
    durable: bool,
    auto_delete: bool,
    expires_after: Option<Duration>,
    has_single_active_consumer: bool,
    arguments: Arguments,
}

impl QueueDeclaration {
    /// `name` replaces the name in the method, which may be empty.
    pub(crate) fn parse(
        name: SubscriptionName,
        method: &QueueDeclare<'_>,
        virtual_host: &str,
    ) -> Result<Self, Exception> {
        let resource = Resource::queue(name.as_str(), virtual_host);
        let arguments = method.arguments;

        check_queue_type(arguments, resource)?;
        if let Some(argument) = UNSUPPORTED_ARGUMENTS.iter().find(|name| arguments.get(name).is_some()) {
            return Err(Exception::unsupported(format_args!("the argument '{argument}' of {resource}")));
        }

        Ok(Self {
            expires_after: parse_expires(arguments, resource)?,
            has_single_active_consumer: parse_single_active_consumer(arguments, resource)?,
            name,
            exclusive: method.exclusive,
            durable: method.durable,
            auto_delete: method.auto_delete,
            arguments: Arguments::from_table(arguments),
        })
    }

    /// The settings of the queue's subscription. `connection` becomes the owner of an exclusive queue.
    pub fn config(&self, connection: Owner) -> SubscriptionConfig {
        let kind = if self.has_single_active_consumer {
            SubscriptionKind::Failover
        } else {
            SubscriptionKind::Shared
        };
        let lifetime = Lifetime {
            owner: self.exclusive.then_some(connection),
            delete_when_unused: self.auto_delete,
            expires_after: self.expires_after,
        };

        SubscriptionConfig {
            kind,
            lifetime,
            // Applications expect a requeued message again at once.
            backoff: Backoff::None,
            // Workers hold scheduled tasks unacked for hours.
            lease_timeout: None,
            // Applications reject a message to delete it.
            dead_letters: DeadLetterLimits { messages_max: 0, ..DeadLetterLimits::default() },
            // Isolation waits until a consumer holds no message, which a consumer that acks in batches never does.
            isolate_last_attempt: false,
            ..SubscriptionConfig::default()
        }
    }

    /// The annotations of the queue's subscription.
    pub fn annotations(&self) -> Annotations {
        std::iter::once(flag_annotation(DURABLE_KEY, self.durable))
            .chain(self.arguments.annotation())
            .collect()
    }

    /// Compares the declaration with the existing subscription. Like RabbitMQ, this ignores unknown arguments.
    ///
    /// # Errors
    /// 405 if only one of them is exclusive, or if the owner is not `connection`. 406 for any other difference.
    pub fn check_equivalent(
        &self,
        config: &SubscriptionConfig,
        annotations: &Annotations,
        connection: Owner,
        virtual_host: &str,
    ) -> Result<(), Exception> {
        let resource = Resource::queue(self.name.as_str(), virtual_host);
        if config.lifetime.owner != self.exclusive.then_some(connection) {
            return Err(resource.locked());
        }

        // RabbitMQ makes every exclusive queue transient, so it accepts either value.
        if !self.exclusive {
            resource.check_equal(
                "durable",
                self.durable,
                stored_flag(annotations, DURABLE_KEY).unwrap_or(true),
            )?;
        }
        resource.check_equal("auto_delete", self.auto_delete, config.lifetime.delete_when_unused)?;

        let current = Arguments::from_annotations(annotations);
        self.arguments.check_equal(&current, &[EXPIRES, SINGLE_ACTIVE_CONSUMER], resource)?;

        // A missing type equals both types, because RabbitMQ would take it from the virtual host's settings.
        if self.arguments.get(QUEUE_TYPE).is_some() && current.get(QUEUE_TYPE).is_some() {
            self.arguments.check_equal(&current, &[QUEUE_TYPE], resource)?;
        }
        Ok(())
    }
}

/// Both `classic` and `quorum` select Quorate's replicated queue, which allows every combination of flags.
fn check_queue_type(arguments: Table<'_>, resource: Resource<'_>) -> Result<(), Exception> {
    let Some(argument) = arguments.entry(QUEUE_TYPE) else { return Ok(()) };

    match argument.value {
        Value::String(b"classic" | b"quorum") => Ok(()),
        Value::String(b"stream") => Err(Exception::unsupported("the queue type 'stream'")),
        Value::String(other) => {
            let other = String::from_utf8_lossy(other);
            Err(resource.invalid_argument(QUEUE_TYPE, format_args!("\"unsupported queue type '{other}'\"")))
        }
        _ => Err(wrong_type(QUEUE_TYPE, argument, resource)),
    }
}

fn parse_expires(arguments: Table<'_>, resource: Resource<'_>) -> Result<Option<Duration>, Exception> {
    let Some(argument) = arguments.entry(EXPIRES) else { return Ok(None) };
    let Value::Integer(ms) = argument.value else { return Err(wrong_type(EXPIRES, argument, resource)) };

    let problem = match ms {
        1..=EXPIRES_MS_MAX => return Ok(Some(Duration::from_millis(ms.unsigned_abs()))),
        0 => "value_zero",
        ..0 => "value_negative",
        _ => "value_too_large",
    };
    Err(resource.invalid_argument(EXPIRES, format_args!("{{{problem},{ms}}}")))
}

fn parse_single_active_consumer(arguments: Table<'_>, resource: Resource<'_>) -> Result<bool, Exception> {
    match arguments.entry(SINGLE_ACTIVE_CONSUMER) {
        None => Ok(false),
        Some(Entry { value: Value::Bool(is_set), .. }) => Ok(is_set),
        Some(argument) => Err(wrong_type(SINGLE_ACTIVE_CONSUMER, argument, resource)),
    }
}

fn wrong_type(name: &str, argument: Entry<'_>, resource: Resource<'_>) -> Exception {
    resource.invalid_argument(name, format_args!("{{unacceptable_type,{}}}", argument.type_name))
}
