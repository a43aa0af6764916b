//! The *floor*: a minimal replicated log that shows what it costs just to sync messages on a majority. The benchmarks
//! use it as a baseline.
//!
//! It consists of three processes. The leader receives messages, sends them to two followers, and confirms them when it
//! and one follower have synced them to a file. There is no routing, consuming, election or recovery.

mod client;
mod node;

pub(crate) use client::Floor;
pub(crate) use node::{FLOOR_FILE_BYTES, FloorConfig, serve_floor};
