//! The part of the command line that must be fast: the commands that handle many messages, and the modules that they use.
//!
//! A release build optimises this crate, but not `cli`. Commands use `connect` to reach a cluster, `process` for the operating
//! system, and `output` for results and errors.

pub mod commands;
pub mod connect;
pub mod output;
pub mod process;
mod prove;
