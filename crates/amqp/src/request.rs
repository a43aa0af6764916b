//! The requests of a [`crate::Protocol`], and the node's replies.

use crate::exception::Exception;
use crate::topology::{BindingId, QueueDeclaration, StreamStart};
use bytes::Bytes;
use quorate_machine::{ConsumerMode, ConsumerToken, Death, VhostOp};
use quorate_topology::{Arguments, Binding, Declaration, PublishRules};
use quorate_types::{ConsumerId, QueueName, Selector, TopicName};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Work for the node. The node must start requests in their order: a detach that overtakes an ack requeues the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// The client has sent the header of AMQP 1.0. Pass the unparsed input, which begins with it, to a connection of that version.
    UseAmqp10,
    /// Check the credentials, then call [`crate::Handshake::logged_in`].
    Login(Credentials),
    /// Replace the token of the connection, then call [`crate::Handshake::secret_updated`]. There is one at a time.
    UpdateSecret(Secret),
    /// Open a virtual host, then call [`crate::Handshake::opened`].
    Open {
        /// The name that the client sent.
        virtual_host: String,
        /// The client property `connection_name`.
        connection_name: Option<String>,
    },
    /// Submit a publish, a settle or a commit. Pass the answers to [`crate::Protocol::answered`] in the same order.
    Submit {
        /// The operation for the virtual host.
        op: VhostOp,
        /// The payloads of the operation.
        fragment: Bytes,
    },
    /// Perform a call, then call [`crate::Protocol::replied`]. A channel has at most one call at a time.
    Call {
        /// The channel that waits for the reply.
        channel: u16,
        /// The call to perform.
        call: Call,
    },
    /// Replace the credit of a consumer, unless it was cancelled. Needs no answer.
    SetCredit {
        /// The consumer to change.
        consumer: ConsumerId,
        /// The most unacked messages, at least 1.
        credit: u32,
    },
    /// Replace the credit of a consumer of AMQP 1.0, before any later request takes effect. Needs no answer.
    SetLinkCredit {
        /// The consumer to change.
        consumer: ConsumerId,
        /// The number of its unsettled messages, plus its [link credit](crate::Protocol::link_credit).
        credit: u32,
    },
    /// Deliver every message that is confirmed by now, as far as the link credit allows. Then call
    /// [`crate::Protocol::withdraw_credit`] and [`crate::Protocol::drained`].
    Drain {
        /// The consumer to drain.
        consumer: ConsumerId,
        /// Identifies this request. It replaces the consumer's earlier ones.
        drain: u64,
    },
    /// Detach a consumer, which requeues its messages. Needs no answer.
    Detach(ConsumerId),
    /// Detach all consumers and delete the exclusive queues, then call [`crate::Closing::released`]. This is the last
    /// request.
    Release,
}

/// The proof of a client's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password. If the password is a token, the name is ignored.
    Password {
        /// The user's name.
        user: String,
        /// The password or token.
        password: Secret,
    },
    /// The client certificate of the connection.
    Certificate,
}

/// A password or token in plain text. It is not shown in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A request for which a channel waits. The node checks the user's permissions. Unless a variant names another reply, it
/// is [`Reply::Done`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Check that the client may publish to an exchange; `None` is the default exchange. Reply: [`Reply::Target`].
    PreparePublish(Option<TopicName>),
    /// Like [`Self::PreparePublish`] for the default exchange, and check that this queue or stream exists.
    PreparePublishToQueue(QueueName),
    /// Create an exchange, or compare the existing one.
    DeclareExchange(TopicName, Box<Declaration>),
    /// Check that an exchange exists.
    InspectExchange(TopicName),
    /// Delete an exchange if it exists.
    DeleteExchange {
        /// The name of the exchange.
        exchange: TopicName,
        /// Fail if the exchange is the source of a binding.
        if_unused: bool,
    },
    /// Create a queue or a stream, or compare the existing one. Reply: [`Reply::Queue`].
    DeclareQueue(QueueDeclaration),
    /// Check that a queue exists. Reply: [`Reply::Queue`].
    InspectQueue(QueueName),
    /// Read the settings of a queue or a stream, even if it is exclusive to another connection. Reply: [`Reply::Description`].
    DescribeQueue(QueueName),
    /// Remove the ready messages of a queue. Reply: [`Reply::Removed`].
    PurgeQueue(QueueName),
    /// Delete a queue if it exists. Reply: [`Reply::Removed`].
    DeleteQueue {
        /// The name of the queue.
        queue: QueueName,
        /// Fail if the queue has consumers.
        if_unused: bool,
        /// Fail if the queue has ready messages.
        if_empty: bool,
    },
    /// Add a binding.
    Bind(Binding),
    /// Remove a binding if it exists.
    Unbind(Binding),
    /// Remove the binding that has this ID, and the ends and the key of this one, if it exists.
    UnbindById(Binding, BindingId),
    /// List the bindings that differ from this one at most in their arguments. Reply: [`Reply::Bindings`].
    ListBindings(Binding),
    /// Attach a consumer, and pass its messages to [`crate::Protocol::deliver`] after the reply. Reply:
    /// [`Reply::Attached`].
    Consume(ConsumeRequest),
    /// Create the queue for the channel's direct replies, and consume from it as for [`Self::Consume`]. Needs no permission.
    ConsumeReplies {
        /// The exclusive queue, whose name is a [reply address](quorate_topology::is_reply_address).
        queue: QueueDeclaration,
        /// The most messages that are on their way to the client.
        credit: u32,
    },
    /// Check that a channel still waits for replies at this address. Needs no permission. Reply: [`Reply::Queue`].
    InspectReplyAddress(QueueName),
    /// Make a consumer passive, and release the messages that it has not received.
    Cancel(ConsumerId),
    /// Lease the first ready message of a queue to a passive consumer. Reply: [`Reply::Pulled`].
    Get {
        /// The name of the queue.
        queue: QueueName,
        /// The passive consumer that the channel used before. The node attaches one if it is missing.
        consumer: Option<ConsumerId>,
    },
    /// Detach consumers, which requeues their messages.
    Detach(Vec<ConsumerId>),
    /// Read how far the messages of a queue are settled. Reply: [`Reply::Progress`].
    InspectProgress {
        /// The name of the queue.
        queue: QueueName,
        /// The channel's consumer of that queue.
        consumer: Option<ConsumerId>,
    },
}

/// The settings of a new consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumeRequest {
    /// The queue to consume from.
    pub queue: QueueName,
    /// The most unacked messages.
    pub credit: u32,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Whether this must be the queue's only consumer.
    pub exclusive: bool,
    /// Whether the server acks each message when it sends it.
    pub no_ack: bool,
    /// Whether the client has limited the consumer's unacked messages.
    pub has_prefetch: bool,
    /// Replaces the queue's limit on the time until an ack. Zero means no limit.
    pub ack_timeout: Option<Duration>,
    /// Where the consumer starts, if the queue is a stream.
    pub stream_start: StreamStart,
    /// Set on the channel of a link.
    pub link: Option<LinkConsumer>,
}

/// How the consumers of a link are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConsumer {
    /// The same on each connection of the link, so that a consumer takes over from the earlier one.
    pub token: ConsumerToken,
    /// One of the modes that only forward messages.
    pub mode: ConsumerMode,
}

/// The result of a successful [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The call has no result.
    Done,
    /// The exchange accepts the client's publishes.
    Target(PublishTarget),
    /// The queue exists.
    Queue(QueueStatus),
    /// The result of [`Call::DescribeQueue`].
    Description(Box<QueueDescription>),
    /// The condition of each binding that [`Call::ListBindings`] has found.
    Bindings(Vec<Selector>),
    /// Number of messages that were purged or deleted.
    Removed(u64),
    /// The consumer is attached.
    Attached(AttachedConsumer),
    /// The result of [`Call::Get`].
    Pulled(Pulled),
    /// The result of [`Call::InspectProgress`].
    Progress {
        /// Identifies the queue across all clusters.
        origin: [u8; 16],
        /// No message below this position is delivered again.
        lowest_unsettled: u64,
        /// Number of messages that are ready, or leased to the consumer that asks.
        waiting: u64,
    },
}

/// How messages for one exchange must be grouped into operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishTarget {
    /// The topic of the exchange.
    pub topic: TopicName,
    /// The most steps that routing one message can take (see [`quorate_types::Limits::steps_max`]).
    pub steps_per_message: u64,
    /// The most further steps for each word of a routing key.
    pub steps_per_word: u64,
    /// Whether the property `user_id` may name another user than the publisher.
    pub may_impersonate: bool,
    /// Whether the publisher is an administrator, who may do that on the channel of a link.
    pub is_administrator: bool,
    /// Whether the channel of a link may give a message another exchange and routing key.
    pub may_set_address: bool,
    /// How the exchange's messages get their options.
    pub rules: PublishRules,
    /// Set if the user may not use every routing key.
    pub key_check: Option<KeyCheck>,
}

/// Decides whether the user may publish with a routing key, or with a key in `CC` or `BCC`. It must not block.
#[derive(Clone)]
pub struct KeyCheck(pub Arc<CheckKey>);

type CheckKey = dyn Fn(&str) -> Result<(), Exception> + Send + Sync;

impl PartialEq for KeyCheck {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for KeyCheck {}

impl fmt::Debug for KeyCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyCheck")
    }
}

/// The numbers that `queue.declare-ok` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// Number of ready messages.
    pub messages: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Whether this declaration has created the queue.
    pub is_new: bool,
}

/// A queue or a stream, as the management link of AMQP 1.0 shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDescription {
    /// The numbers of messages and consumers.
    pub status: QueueStatus,
    /// Such as `classic`, `quorum` or `stream`.
    pub queue_type: String,
    /// The flag `durable` of the declaration.
    pub is_durable: bool,
    /// Whether the queue is deleted with its last consumer.
    pub is_auto_delete: bool,
    /// Whether the queue belongs to one connection.
    pub is_exclusive: bool,
    /// The arguments, without the names that the user may not see.
    pub arguments: Arguments,
    /// The [name](crate::topology::node_name) of the node that leads the virtual host.
    pub leader: String,
    /// The names of the nodes that store the virtual host.
    pub replicas: Vec<String>,
}

/// A consumer that the virtual host has attached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedConsumer {
    /// Names the consumer in settles.
    pub id: ConsumerId,
    /// Names the consumer in commits.
    pub token: ConsumerToken,
    /// Whether the queue can take unacked messages back, for example to keep the order of a key.
    pub may_lose_leases: bool,
    /// The consumer's channel is closed if a message stays unacked for this long.
    pub ack_timeout: Option<Duration>,
    /// Whether `ack_timeout` is independent of the queue's `consumer-timeout`.
    pub has_own_timeout: bool,
    /// The internal queue through which the consumer reads a stream. `None` unless it consumes from a stream.
    pub stream_reader: Option<QueueName>,
    /// Whether redelivered messages get a [count](Deliveries::delivery_count).
    pub counts_deliveries: bool,
    /// Whether the queue has a [`quorate_topology::RetryType`].
    pub has_retry_type: bool,
    /// The highest priority of a classic queue. 0 for all other queues.
    pub priority_max: u8,
}

/// The result of [`Call::Get`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pulled {
    /// The passive consumer to use for this queue from now on. `None` if none was needed, because the queue is empty.
    pub consumer: Option<AttachedConsumer>,
    /// One message that is leased to `consumer`, or `None` if the queue is empty.
    pub message: Option<Deliveries>,
    /// Number of ready messages that remain.
    pub remaining: u64,
}

/// Consecutive messages that are leased to one consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deliveries {
    /// The position of the first message in its queue.
    pub first_position: u64,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    /// The topic to which the messages were published or last dead-lettered, before any forwarding.
    pub topic: String,
    /// Encoded `quorate.v1.Message`s.
    pub messages: Vec<Bytes>,
    /// The deaths of the messages, newest first. Empty unless they are dead letters.
    pub deaths: Vec<Death>,
    /// The offset of the first message, if the messages come from a stream.
    pub first_stream_offset: Option<u64>,
    /// The header `x-delivery-count`, if the messages are redelivered by a quorum queue.
    pub delivery_count: Option<u32>,
}
