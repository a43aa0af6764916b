//! The commands that control access to a cluster: users, roles, permissions, tokens, quotas, connections and profiles.

pub(crate) mod connection;
pub(crate) mod permission;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod role;
pub(crate) mod token;
pub(crate) mod user;
