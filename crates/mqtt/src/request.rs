//! The work that a connection asks its node for.

use crate::codec::Password;
use quorate_types::mqtt::{Ack, ClientId, Connect, Disconnect, Publish, Subscription, TopicFilter};

/// A request of a [`crate::Connection`]. The node must start the requests in their order. It can answer each with
/// [`crate::Connection::abort`].
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// Checks the credentials, and opens the virtual host. Answer with [`crate::Connection::logged_in`].
    Login(Box<Login>),
    /// Starts or resumes the session. Answer with [`crate::Connection::connected`].
    Connect(Box<Connect>),
    /// Stores messages. Answer with [`crate::Connection::published`].
    Publish(Vec<Publish>),
    /// Adds filters. Answer with [`crate::Connection::subscribed`].
    Subscribe(Vec<Subscription>),
    /// Removes filters. Answer with [`crate::Connection::unsubscribed`].
    Unsubscribe(Vec<TopicFilter>),
    /// Takes steps in the transfer of messages. Pass any replies to [`crate::Connection::acknowledged`].
    Acknowledge(Vec<Ack>),
    /// Leaves the session. It is the last request, and the earlier ones need no answer after it. Answer with [`crate::Connection::disconnected`].
    Disconnect(Disconnect),
}

/// The identity that a client claims in its `CONNECT`.
#[derive(Debug, PartialEq, Eq)]
pub struct Login {
    /// The user name, which may be empty. As in RabbitMQ, it can begin with a virtual host and a colon.
    pub name: String,
    /// A password or a token. Without one, the client's certificate identifies it.
    pub password: Option<Password>,
    /// The ID that the client has sent, or a generated one.
    pub client_id: ClientId,
}
