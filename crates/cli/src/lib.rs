//! The `quorate` command line: runs nodes, manages clusters, and publishes and consumes messages.
//!
//! `run` is the entry point, and `commands` implements the commands. `args` lists them, `clients` declares the
//! connection options, and `config` the settings of `serve`. `parse` reads the command line and applies profiles,
//! `output` writes results, and `failure` gives each error a code and an exit status.

mod access;
mod args;
mod clients;
mod commands;
mod config;
mod counters;
mod environment;
mod failure;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod generated_docs;
mod help;
mod input;
mod json_line;
mod line_ranges;
mod logging;
mod message_text;
mod not_found;
mod output;
mod parse;
mod partial_file;
mod peeker;
mod profiles;
mod prove;
mod run;
mod secrets;
mod signals;
mod suggest;
mod temp_cluster;
mod terminal;

pub use run::main;
