//! The settings and policies of a virtual host, and the parts of a node that its links share.

pub mod host_settings;
pub(crate) mod links;
mod ranked_policies;
