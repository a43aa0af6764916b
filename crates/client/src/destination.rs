//! [`Destination`]: a topic, or a single queue, to which an operator sends messages.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use crate::message::Message;
use quorate_types::{DEFAULT_EXCHANGE, Reason};

/// Where to publish or move messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// This topic, whose bindings select the queues.
    Topic(String),
    /// Only this queue or stream. As in RabbitMQ, messages reach it through the default exchange, with its name as their
    /// routing key. That needs the permission to publish to `amq.default`.
    Queue(String),
}

impl Destination {
    /// The name of the topic or queue.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Topic(name) | Self::Queue(name)) = self;
        name
    }

    /// The topic to publish to.
    #[must_use]
    pub fn topic(&self) -> &str {
        match self {
            Self::Topic(name) => name,
            Self::Queue(_) => DEFAULT_EXCHANGE,
        }
    }

    /// Gives a message the routing key with which [`Self::topic`] routes it here.
    #[must_use]
    pub fn address(&self, message: Message) -> Message {
        match self {
            Self::Topic(_) => message,
            Self::Queue(name) => message.routing_key(name),
        }
    }
}

impl Client {
    /// Checks that a queue can be a destination. Succeeds for a topic, and if the user may not see the queue.
    ///
    /// # Errors
    /// `QUEUE_NOT_FOUND`.
    pub async fn check_destination(&self, destination: &Destination) -> Result<(), CallError> {
        let Destination::Queue(name) = destination else { return Ok(()) };

        match self.describe_queue(name).await {
            Err(error) if error.refusal().reason == Reason::QueueNotFound => {
                self.find_stream(name).await.map(drop).ok_or(error)
            }
            found if is_refused(&found, Reason::PermissionDenied) => Ok(()),
            found => found.map(drop),
        }
    }
}
