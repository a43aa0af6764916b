//! Messages as HTTP clients and webhooks see them.
//!
//! A message is stored with AMQP properties, as if it had been published over AMQP. So the consumers of all protocols find its
//! content type and headers in their usual places.

mod metadata;
mod outgoing;
mod received;
#[cfg(test)]
mod tests;

pub(crate) use outgoing::Outgoing;
pub use received::Received;
