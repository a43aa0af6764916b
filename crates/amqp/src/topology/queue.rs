//! The declaration of a queue, and its comparison with an existing queue.

use super::argument_reader::ArgumentReader;
use super::arguments::{Arguments, DURABLE_KEY, flag_annotation, is_durable};
use super::names::generate_reply_address;
use super::queue_arguments::{COMPARED, CONSUMER_TIMEOUT, QUEUE_TYPE};
use super::{Resource, queue_arguments};
use crate::codec::method::QueueDeclare;
use crate::exception::Exception;
use quorate_machine::QueueType;
use quorate_machine::{Annotations, Owner, QueueConfig};
use quorate_types::{Entropy, QueueName, TopicName};
use std::time::Duration;

/// RabbitMQ's default (<https://www.rabbitmq.com/docs/4.2/consumers#acknowledgement-timeout>).
const ACK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30 * 60);

/// A reply queue is deleted if its consumer has failed to attach within this time, which allows for several elections.
const REPLY_ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// A valid declaration of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDeclaration {
    /// The name of the queue.
    pub name: QueueName,
    /// Whether the queue belongs to the connection that declares it.
    pub exclusive: bool,
    durable: bool,
    /// The settings of the queue, without its owner.
    config: Box<QueueConfig>,
    arguments: Arguments,
}

impl QueueDeclaration {
    /// Validates a declaration. `name` replaces the name in the method, which may be empty.
    ///
    /// # Errors
    /// 406 for an invalid argument.
    pub fn parse(name: QueueName, method: &QueueDeclare<'_>, virtual_host: &str) -> Result<Self, Exception> {
        let resource = Resource::queue(name.as_str(), virtual_host);
        let mut config = queue_arguments::parse(ArgumentReader { table: method.arguments, resource })?;
        config.lifetime.delete_when_unused = method.auto_delete;

        Ok(Self {
            name,
            exclusive: method.exclusive,
            durable: method.durable,
            config: Box::new(config),
            arguments: Arguments::from_table(method.arguments),
        })
    }

    /// The queue for a new consumer of direct replies.
    ///
    /// # Errors
    /// None, unless the server has a fault.
    pub fn for_replies(entropy: &dyn Entropy, virtual_host: &str) -> Result<Self, Exception> {
        let mut queue = Self::internal(generate_reply_address(entropy)?, QueueType::Reply, virtual_host)?;

        queue.config.lifetime.expires_after = Some(REPLY_ATTACH_TIMEOUT);
        Ok(queue)
    }

    /// An exclusive queue that the server creates for one consumer.
    pub(super) fn internal(
        name: QueueName,
        queue_type: QueueType,
        virtual_host: &str,
    ) -> Result<Self, Exception> {
        let method = QueueDeclare { exclusive: true, auto_delete: true, ..QueueDeclare::default() };

        let mut queue = Self::parse(name, &method, virtual_host)?;
        queue.config.queue_type = queue_type;
        Ok(queue)
    }

    /// Whether a new queue gets the default type of its virtual host. As in RabbitMQ, a temporary queue stays a classic one.
    pub fn takes_default_type(config: &QueueConfig, annotations: &Annotations) -> bool {
        let is_temporary =
            config.lifetime.owner.is_some() || config.lifetime.delete_when_unused || !is_durable(annotations);

        !is_temporary && Arguments::from_annotations(annotations).get(QUEUE_TYPE).is_none()
    }

    /// The settings of the queue. `connection` becomes the owner of an exclusive queue.
    pub fn config(&self, connection: Option<Owner>) -> QueueConfig {
        let mut config = QueueConfig::clone(&self.config);
        config.lifetime.owner = connection.filter(|_| self.exclusive);

        config
    }

    /// The exchange that receives the queue's dead letters. It need not exist.
    pub fn dead_letter_exchange(&self) -> Option<&TopicName> {
        self.config.dead_letter_topic.as_ref()
    }

    /// How long the consumers of the queue with these annotations may leave a message unacked.
    pub fn ack_timeout(queue_type: QueueType, annotations: &Annotations) -> Option<Duration> {
        let own = Arguments::in_effect(annotations).get(CONSUMER_TIMEOUT).and_then(|millis| millis.as_u64());

        own.map(Duration::from_millis)
            .or(matches!(queue_type, QueueType::Classic | QueueType::Quorum).then_some(ACK_TIMEOUT_DEFAULT))
    }

    /// The arguments of a queue's declaration, with the changes that an administrator has made since. `config` has no policy applied.
    pub fn current_arguments(config: &QueueConfig, annotations: &Annotations) -> Arguments {
        let mut arguments = Arguments::from_annotations(annotations);
        queue_arguments::update(&mut arguments, config);

        arguments
    }

    /// The exception for this declaration if a stream has its name.
    pub fn differs_from_stream(&self, virtual_host: &str) -> Exception {
        let received = self.arguments.get(QUEUE_TYPE).and_then(|name| name.as_str()).unwrap_or("classic");
        Resource::queue(self.name.as_str(), virtual_host).inequivalent(
            QUEUE_TYPE,
            format_args!("'{received}'"),
            "'stream'",
        )
    }

    /// The annotations of the queue.
    pub fn annotations(&self) -> Annotations {
        std::iter::once(flag_annotation(DURABLE_KEY, self.durable))
            .chain(self.arguments.annotation())
            .collect()
    }

    /// Compares the declaration with the existing queue, whose `config` has no policy applied. Like RabbitMQ, this ignores
    /// unknown arguments.
    ///
    /// # Errors
    /// 405 if only one of them is exclusive, or if the owner is not `connection`. 406 for any other difference.
    pub fn check_equivalent(
        &self,
        config: &QueueConfig,
        annotations: &Annotations,
        connection: Option<Owner>,
        virtual_host: &str,
    ) -> Result<(), Exception> {
        let resource = Resource::queue(self.name.as_str(), virtual_host);
        if config.lifetime.owner != connection.filter(|_| self.exclusive) {
            return Err(resource.locked());
        }

        // RabbitMQ makes every exclusive queue transient, so it accepts either value.
        if !self.exclusive {
            resource.check_equal("durable", self.durable, is_durable(annotations))?;
        }
        let auto_delete = self.config.lifetime.delete_when_unused;
        resource.check_equal("auto_delete", auto_delete, config.lifetime.delete_when_unused)?;

        // After an administrator's change, an application still has the first arguments, and a tool reads the current ones.
        let current = Arguments::from_annotations(annotations);
        if self.arguments.check_equal(&current, &COMPARED, resource).is_err() {
            self.arguments.check_equal(&Self::current_arguments(config, annotations), &COMPARED, resource)?;
        }

        // A missing type equals both types, because RabbitMQ would take it from the virtual host's settings.
        if let Some(received) = self.arguments.get(QUEUE_TYPE).and_then(|name| name.as_str()) {
            let real = if config.queue_type == QueueType::Quorum { "quorum" } else { "classic" };
            resource.check_equal(QUEUE_TYPE, received, real)?;
        }

        Ok(())
    }
}
