//! AMQP 0-9-1 as RabbitMQ speaks it, without sockets, clocks or tasks.
//!
//! [`codec`] reads and writes frames. Section numbers (§) refer to the AMQP 0-9-1 specification.

pub mod client;
pub mod codec;
