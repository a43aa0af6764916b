//! The data plane: the components that a message passes through between a service and the replicated log.

pub(crate) mod batcher;
pub(crate) mod delivery;
pub(crate) mod forwarder;
pub(crate) mod gateway;
pub(crate) mod group_version;
