//! AMQP 0-9-1 as RabbitMQ speaks it, without sockets, clocks or tasks.
//!
//! [`Connection`] is the server's side of one connection. It takes bytes from the client, and produces bytes for the
//! client and [`Request`]s for the node. [`codec`] reads and writes frames, and [`topology`] translates the
//! declarations of exchanges and queues into the settings of a virtual host. [`protocol`] has the parts that AMQP 1.0 shares.
//!
//! Section numbers (§) refer to the AMQP 0-9-1 specification.

pub mod client;
pub mod codec;
pub mod protocol;
pub mod topology;

mod connection;
mod exception;
mod message;
mod native_fields;
mod publish_options;
mod request;

pub use connection::Connection;
pub use exception::{Exception, ReplyCode};
pub use message::{PropertiesBuilder, SKELETON_FORMAT, StoredMessage, check_skeleton_format};
pub use protocol::{Block, Closing, Failure, Handshake, Outcomes, Protocol, Settings};
pub use publish_options::{IncomingMessage, PublishOptions};
pub use request::{
    AttachedConsumer, Call, ConsumeRequest, Credentials, Deliveries, KeyCheck, LinkConsumer, PublishTarget,
    Pulled, QueueDescription, QueueStatus, Reply, Request, Secret,
};
