//! Reads the delivery options and the AMQP properties of a message.

pub mod amqp_properties;
pub(crate) mod options;
