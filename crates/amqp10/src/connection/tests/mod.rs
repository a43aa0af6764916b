//! Tests of a whole connection, without a node.

mod consuming;
mod fuzz;
mod handshake;
mod harness;
mod publishing;

pub(crate) use harness::{deliveries, settings, target};
