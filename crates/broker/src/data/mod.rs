//! The data plane: the components that a message passes through between a service and the replicated log.

pub(crate) mod active_consumers;
pub mod amqp_properties;
pub(crate) mod batcher;
pub(crate) mod delivery;
pub(crate) mod forwarder;
pub(crate) mod gateway;
pub mod host_settings;
pub(crate) mod links;
pub(crate) mod message_options;
pub(crate) mod pressure;
pub(crate) mod quotas;
mod ranked_policies;
pub(crate) mod ready_watch;
pub(crate) mod session;
