//! MQTT 3.1.1 and 5, without sockets, clocks or tasks.
//!
//! [`Connection`] is the server's side of one connection. It takes bytes from the client, and produces bytes for the client and
//! [`Request`]s for the node. The session belongs to the virtual host, so it outlives the connection and its node. [`codec`]
//! reads and writes packets.
//!
//! Section numbers (§) refer to the specification of MQTT 5.

pub mod client;
pub mod codec;

mod connection;
mod message;
mod request;

pub use connection::{Connection, Failure, PacketLimit, Settings};
pub use request::{Login, Request};
