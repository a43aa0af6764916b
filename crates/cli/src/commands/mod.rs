//! The commands of the binary, which `crate::app::run` dispatches to. Most modules hold the arguments of one command and its
//! `run` function. `choices`, `configure` and `time` are shared helpers, and `inspect` implements `subscription peek`
//! and `topic trace`.

mod annotations;
mod authority;
pub(crate) mod backup;
mod choices;
pub(crate) mod cluster;
pub(crate) mod completion;
mod configure;
pub(crate) mod connection;
pub(crate) mod dead_letters;
pub(crate) mod definitions;
pub(crate) mod dev;
pub(crate) mod health;
mod inspect;
pub(crate) mod namespace;
pub(crate) mod producer;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod role;
pub(crate) mod serve;
mod setting_args;
pub(crate) mod subscription;
mod time;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod user;
