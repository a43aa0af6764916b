//! Serves AMQP 0-9-1 and AMQP 1.0. The first eight bytes of a client choose the version.
//!
//! A [`quorate_amqp::Protocol`] makes all decisions of the protocol. This crate gives it a socket and a clock (`task`),
//! and performs its requests on its virtual host (`open_connection`, `virtual_host` and `consumers`). A node without a
//! replica of that virtual host passes the connection on.
//!
//! A connection belongs to the node session in which it was opened. The broker sends its operations again after a
//! change of leader, so the client notices only a pause. If the session ends, or the outcome of an operation stays
//! unknown, the connection is closed with code 320. A failure never closes only a channel or cancels a consumer, because
//! many applications recover only from a lost connection.

mod consumers;
mod event;
mod lines;
mod open_connection;

mod server;
mod slot;

mod task;
mod virtual_host;

pub use server::AmqpServer;
