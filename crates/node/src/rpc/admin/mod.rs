//! `quorate.v1.Admin`: manages namespaces, topics, subscriptions, bindings and producers. Any node accepts these calls,
//! and sends each change to the leaders of the affected shards.

pub(super) mod annotations;
pub(super) mod changes;
pub(super) mod convert;
pub(crate) mod listing;
mod merge;
pub(crate) mod namespaces;
mod operations;
pub(super) mod parse;
pub(super) mod queries;
mod update_mask;
