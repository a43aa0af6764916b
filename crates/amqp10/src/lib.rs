//! AMQP 1.0 as RabbitMQ speaks it, without sockets, clocks or tasks.
//!
//! This version is a second encoding of the requests that AMQP 0-9-1 makes. [`Connection`] is the server's side of one connection, and
//! the node drives it through [`quorate_amqp::Protocol`]. [`codec`] reads and writes values and frames.
//!
//! Section numbers (§) refer to the OASIS standard "Advanced Message Queuing Protocol Version 1.0". Addresses, the management link and
//! the conversion of messages follow RabbitMQ 4.2 (<https://www.rabbitmq.com/docs/amqp>).

pub mod client;
pub mod codec;

mod address;
mod connection;
mod fault;
mod management;
mod message;
mod session;

pub use connection::Connection;
