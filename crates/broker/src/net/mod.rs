//! Accepts connections and limits their number, memory and CPU time, independently of the protocol.
//!
//! A connection is anonymous until its protocol has identified the client. Then it is established. Anonymous
//! connections have small limits of their own, so they cannot use up the memory or the connection limit of
//! established ones.

mod admission;
#[cfg(test)]
mod admission_tests;
mod chunk;
mod client;
mod details;
mod meter;
mod outgoing;
mod port;
#[cfg(test)]
mod port_tests;
mod proxy_protocol;
mod server;
mod socket;
mod user_share;

pub(crate) use admission::PortLimits;
pub use admission::{Admission, Charge, ConnectionTable, spawn_for_client};
pub use chunk::Chunk;
pub use client::Client;
pub(crate) use client::audit_object;
pub use details::{ConnectionDetails, Origin};
pub(crate) use details::{ConsumerDetails, LastAck, ListedConsumer};
pub(crate) use outgoing::Outgoing;
pub use outgoing::{ConnectError, LinkTls, check_secret, check_secret_name, is_secret};
pub use port::{BoundPort, Port};
pub use server::Server;
pub use socket::Socket;
