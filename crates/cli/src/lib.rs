//! The `quorate` command line: runs nodes, manages clusters, and publishes and consumes messages.
//!
//! `app` is the entry point, and `commands` implements the commands. They use `connect` to reach a cluster, `process` for the
//! operating system, and `output` for results and errors. `config` has the settings of `serve`.

mod app;
mod commands;
mod config;
mod connect;
mod output;
mod process;

pub use app::main;
