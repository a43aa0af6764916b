//! The stored form of a message, and its conversion to and from AMQP 0-9-1 (<https://www.rabbitmq.com/docs/conversions>).
//!
//! A message is stored in three fields of a `quorate.v1.Message`:
//!
//! - The *payload* has the content of the data sections. Any other body stays encoded, together with the footer.
//! - The *properties* are RabbitMQ's conversion to 0-9-1. Routing, traces and all other protocols read only these two fields.
//! - The *skeleton* has a version byte, and then the original bytes from the message annotations on, without the payload.
//!
//! A delivery builds a new header and new annotations. It copies the bare message from the skeleton and the payload. If the message
//! has no skeleton, the delivery converts the properties instead.

mod deaths;
mod incoming;
mod outgoing;
mod sections;
mod skeleton;
mod tables;
#[cfg(test)]
mod tests;

pub(crate) use incoming::convert;
pub(crate) use outgoing::{Encoded, Encoder};
pub(crate) use sections::Sections;
pub(crate) use tables::OwnedTable;

/// The annotations for the facts that AMQP 0-9-1 has elsewhere.
const EXCHANGE: &str = "x-exchange";
const ROUTING_KEY: &str = "x-routing-key";
const FURTHER_KEYS: &str = "x-cc";
const BASIC_TYPE: &str = "x-basic-type";

/// Precedes a UUID in an ID of AMQP 0-9-1 (RFC 4122).
const UUID_PREFIX: &str = "urn:uuid:";
