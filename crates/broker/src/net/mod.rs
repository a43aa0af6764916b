//! Accepts connections and limits their number, memory and CPU time, independently of the protocol.
//!
//! A connection is anonymous until its protocol has identified the client. Then it is established. Anonymous
//! connections have small limits of their own, so they cannot use up the memory or the connection limit of
//! established ones.

mod admission;
#[cfg(test)]
mod admission_tests;
mod chunk;
mod details;
mod port;
#[cfg(test)]
mod port_tests;
mod user_share;

pub(crate) use admission::{Admission, Charge, ConnectionTable, PortLimits, spawn_for_client};
pub(crate) use chunk::Chunk;
pub(crate) use details::{ConnectionDetails, ConsumerDetails, LastAck, ListedConsumer, Origin, Protocol};
pub(crate) use port::Port;
