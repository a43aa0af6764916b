//! Links: named tasks that move messages, and that the leader of their virtual host runs.
//!
//! The broker stores a link as a row with a JSON definition. This crate parses the definitions, and runs one task for each link.
//! A link is a client of the broker like any other, with the permissions of its owner.

mod context;
mod definition;
mod federation;
mod hooks;
mod memory;
mod moves;
mod plan;
mod shovel;
mod supervisor;
mod task;
mod webhook;

pub use definition::uri::UriParts;
pub use hooks::{SYNTAX, runner};
