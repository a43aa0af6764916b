//! The traits that a broker's client implements so that the same load can run against any broker.

use bytes::Bytes;
use std::fmt::{Debug, Display};

/// A broker under test: it confirms the messages that it has stored and delivers them to consumers.
pub trait Target: Send + Sync {
    /// The error type of the broker's client.
    type Error: Debug + Display + Send + Sync + 'static;
    /// A connection that publishes.
    type Producer: Producer<Error = Self::Error>;
    /// A connection that consumes.
    type Consumer: Consumer<Error = Self::Error>;

    /// Creates the topics and their queues.
    ///
    /// # Errors
    /// Returns the client's error.
    fn prepare(&self, layout: &Layout) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Connects a producer that may have up to `window` unconfirmed messages. `index` selects the node or client,
    /// round-robin, but a target may connect to the leader instead.
    ///
    /// # Errors
    /// Returns the client's error.
    fn producer(
        &self,
        index: u32,
        window: u32,
    ) -> impl Future<Output = Result<Self::Producer, Self::Error>> + Send;

    /// Connects a consumer that may hold `credit` messages unsettled. `index` selects the node or client, round-robin.
    ///
    /// # Errors
    /// Returns the client's error.
    fn consumer(
        &self,
        queue: &str,
        index: u32,
        credit: u32,
    ) -> impl Future<Output = Result<Self::Consumer, Self::Error>> + Send;

    /// Deletes the topics and queues that [`Target::prepare`] created, including their messages.
    ///
    /// # Errors
    /// Returns the client's error.
    fn remove(&self, layout: &Layout) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// One connection that publishes.
pub trait Producer: Send + 'static {
    /// The error type of the broker's client.
    type Error: Send + 'static;
    /// Resolves once the message is confirmed.
    type Confirm: Future<Output = Result<(), Self::Error>> + Send + 'static;

    /// Sends a message. Waits first if the window is full.
    ///
    /// # Errors
    /// Returns the client's error.
    fn send(
        &mut self,
        topic: &str,
        routing_key: &str,
        payload: Bytes,
    ) -> impl Future<Output = Result<Self::Confirm, Self::Error>> + Send;
}

/// One connection that consumes.
pub trait Consumer: Send + 'static {
    /// The error type of the broker's client.
    type Error: Send + 'static;

    /// Receives the next delivery and acks it without waiting for the result. Returns `None` when the stream has ended.
    ///
    /// Cancelling the future does not lose a delivery, but may lose an ack.
    ///
    /// # Errors
    /// Returns the client's error.
    fn next(&mut self) -> impl Future<Output = Result<Option<DeliveredMessage>, Self::Error>> + Send;

    /// Sends the pending acks and closes the consumer.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// A delivered message.
#[derive(Clone, Debug)]
pub struct DeliveredMessage {
    /// The payload as it was published.
    pub payload: Bytes,
    /// Whether the broker marked the message as possibly delivered before.
    pub redelivered: bool,
}

/// The topics and queues that a load uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The topic names.
    pub topics: Vec<String>,
    /// The number of queues per topic. Each queue receives all messages of its topic.
    pub queues: u32,
}

impl Layout {
    /// Returns the names of a topic's queues: `TOPIC.1`, `TOPIC.2` and so on.
    pub fn queues<'a>(&self, topic: &'a str) -> impl Iterator<Item = String> + use<'a> {
        (1..=self.queues).map(move |number| format!("{topic}.{number}"))
    }

    /// Returns the names of the queues of all topics.
    pub fn all_queues(&self) -> impl Iterator<Item = String> + '_ {
        self.topics.iter().flat_map(|topic| self.queues(topic))
    }
}

/// Returns the node or client that the `index` of a producer or consumer selects, or `None` if there are no items.
pub fn pick_round_robin<T>(items: &[T], index: u32) -> Option<&T> {
    items.get((index as usize).checked_rem(items.len())?)
}
