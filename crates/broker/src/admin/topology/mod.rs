//! `quorate.v1.Admin`: manages virtual hosts, topics, queues, bindings and producers. A call for one virtual host
//! uses the replica on this node: the proxy has taken it to a node that has one.

pub(crate) mod changes;
pub(crate) mod convert;
pub(crate) mod listing;
pub(crate) mod operations;
pub(super) mod paging;
pub(crate) mod parse;
pub(crate) mod queries;
pub(crate) mod typed_binding;
pub(crate) mod vhosts;
