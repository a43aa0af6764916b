//! The commands of the binary, which `crate::app::run` dispatches to. Most modules hold the arguments of one command and its
//! `run` function. `choices`, `configure` and `time` are shared helpers, and `inspect` implements `queue peek`
//! and `topic trace`.

mod authority;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod binding;
mod choices;
pub(crate) mod cluster;
pub(crate) mod completion;
mod configure;
pub(crate) mod connection;
pub(crate) mod consume;
pub(crate) mod dead_letters;
pub(crate) mod definitions;
pub(crate) mod dev;
pub(crate) mod export;
pub(crate) mod health;
pub(crate) mod import;
mod inspect;
pub(crate) mod link;
pub(crate) mod migrate;
pub(crate) mod move_messages;
pub(crate) mod mqtt;
pub(crate) mod permission;
pub(crate) mod policy;
pub(crate) mod producer;
pub(crate) mod profile;
pub(crate) mod prove;
pub(crate) mod publish;
pub(crate) mod queue;
mod queue_state;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod role;
pub(crate) mod search;
pub(crate) mod serve;
mod setting_args;
mod setting_output;
mod time;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod user;
pub(crate) mod vhost;
pub(crate) mod webhook;
