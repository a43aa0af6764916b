//! Connecting to a cluster: the common options, profiles, and the clients that commands use.

pub(crate) mod access;
pub(crate) mod as_node;
pub(crate) mod clients;
pub(crate) mod peeker;
pub(crate) mod profiles;
