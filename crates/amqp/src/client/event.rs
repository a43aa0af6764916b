//! The methods and messages that the server sends without a request.

use super::Reply;
use bytes::Bytes;

/// An event, or the reply to a method.
#[derive(Debug)]
pub enum Input {
    /// The server sent it without a request.
    Event(Event),
    /// The server answers a synchronous method.
    Reply(Reply),
}

/// Something that the server sent and that is not the reply to a method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message for a consumer.
    Delivery(Delivery),
    /// The outcome of one or more publishes.
    Confirm(Confirm),
    /// A `mandatory` message that reached no queue.
    Returned {
        /// The channel on which the message was published.
        channel: u16,
        /// The reply code, such as 312 for `NO_ROUTE`.
        code: u16,
        /// The message.
        message: Message,
    },
    /// The server has ended a consumer, for example because its queue was deleted.
    Cancelled {
        /// The channel of the consumer.
        channel: u16,
        /// The tag of the consumer.
        consumer_tag: Bytes,
    },
    /// The server has stopped accepting publishes.
    Blocked,
    /// The server accepts publishes again.
    Unblocked,
    /// A heartbeat frame.
    Heartbeat,
}

/// A message from the server. Its fields share the memory of the client's read buffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The exchange to which the message was published.
    pub exchange: Bytes,
    /// The routing key with which the message was published.
    pub routing_key: Bytes,
    /// The encoded [`crate::codec::Properties`].
    pub properties: Bytes,
    /// The body.
    pub body: Bytes,
    /// On the channel of a link: whether the message was published without AMQP properties.
    pub is_native: bool,
    /// On the channel of a link: the original encoding of a message from AMQP 1.0, without its body. Otherwise empty.
    pub skeleton: Bytes,
}

/// A message from a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The channel on which the message must be settled.
    pub channel: u16,
    /// The tag of the consumer. Empty for the result of `basic.get`.
    pub consumer_tag: Bytes,
    /// The number of the delivery on its channel, starting at 1.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// For the result of `basic.get`, the number of ready messages that remain.
    pub remaining: Option<u32>,
    /// On the channel of a link, the position of the message in its queue.
    pub position: Option<u64>,
    /// The message.
    pub message: Message,
}

/// A `basic.ack` or `basic.nack` from the server. [`super::Unconfirmed`] finds the publishes that it refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirm {
    /// The channel of the publishes.
    pub channel: u16,
    /// The number of a publish on its channel. The first publish after `confirm.select` has the number 1.
    pub tag: u64,
    /// Whether the outcome also applies to all earlier publishes that have none yet.
    pub multiple: bool,
    /// True for `basic.ack`, and false for `basic.nack`.
    pub is_ack: bool,
}
