//! Connecting to a cluster: the common options, profiles, and the clients that commands use.

pub(crate) mod access;
pub mod clients;
pub mod peeker;
pub mod profiles;
