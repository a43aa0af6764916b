//! The program as a whole: parses the command line, runs a command and reports its result.

mod args;
mod environment;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod generated_docs;
mod help;
mod not_found;
mod parse;
mod rabbitmq_checks;
mod run;

pub use run::main;
