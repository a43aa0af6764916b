//! The commands that manage and find virtual hosts, topics, queues, bindings, policies and MQTT sessions.

pub(crate) mod binding;
pub(crate) mod mqtt;
pub(crate) mod policy;
pub(crate) mod queue;
pub(crate) mod search;
mod setting_args;
mod setting_output;
pub(crate) mod topic;
pub(crate) mod vhost;
