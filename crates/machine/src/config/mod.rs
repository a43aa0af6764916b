//! The settings of a virtual host, its links, and the result of a change of settings.

pub(crate) mod deletion;
pub(crate) mod link;
pub(crate) mod vhost;
