//! `quorate.v1.Admin`: manages namespaces, topics, subscriptions, bindings and producers. Any node accepts these calls.

mod changes;
pub(super) mod convert;
pub(super) mod listing;
mod merge;
pub(crate) mod namespaces;
mod operations;
pub(super) mod parse;
mod queries;
mod update_mask;

use crate::data::gateway::Gateway;

/// Serves `quorate.v1.Admin`. Sends every change through the [`Gateway`] to the leaders of the affected shards.
pub(crate) struct AdminService {
    pub(super) gateway: Gateway,
    /// If set, a binding creates its topic and a subscription creates its dead-letter topic.
    pub(super) create_topics: bool,
}
