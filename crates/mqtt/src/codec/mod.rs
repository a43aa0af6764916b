//! Reads and writes the packets of both versions, in both directions.
//!
//! The decoder refuses every packet that the specification calls malformed, and every protocol error that a single packet can
//! show. It allocates nothing for a packet until all of its bytes have arrived.

mod ack;
mod connect;
mod error;
mod field;
#[cfg(test)]
pub(crate) mod fuzz;
mod packet;
mod properties;
mod publish;
mod reason_code;
mod subscribe;
#[cfg(test)]
mod tests;

pub use ack::{Ack, AckKind, Disconnect};
pub use connect::{ConnAck, Connect, Password, Variant, Will};
pub use error::PacketError;
pub(crate) use field::is_string;
pub use packet::{FixedHeader, Packet, PacketType, Version};
use properties::Place;
pub use properties::{Properties, Property};
pub use publish::Publish;
pub(crate) use publish::qos_from_bits;
pub use quorate_types::mqtt::{Qos, RetainHandling};
pub use reason_code::ReasonCode;
pub use subscribe::{SubAck, Subscribe, Subscription, Unsubscribe};
