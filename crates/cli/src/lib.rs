//! The `quorate` command line: runs nodes, manages clusters, and publishes and consumes messages.
//!
//! `app` is the entry point, and `commands` implements the commands. Commands that handle many messages are in the crate
//! `cli-core`. `config` has the settings of `serve`.

mod app;
mod commands;
mod config;

pub use app::main;
