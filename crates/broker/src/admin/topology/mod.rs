//! `quorate.v1.Admin`: manages virtual hosts, topics, queues, bindings and producers. Any node accepts these calls,
//! and sends each change to the leader of the affected group.

pub(crate) mod changes;
pub(crate) mod convert;
pub(crate) mod listing;
pub(super) mod operations;
pub(super) mod paging;
pub(crate) mod parse;
pub(crate) mod queries;
pub(crate) mod typed_binding;
pub(crate) mod vhosts;
