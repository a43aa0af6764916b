//! The *floor*: a minimal replicated log that shows the lowest possible cost of syncing each message on a majority.
//!
//! It consists of three processes. The leader receives messages, sends them to two followers, and confirms them when it
//! and one follower have synced them to a file. There is no routing, consuming, election or recovery.

mod client;
mod node;

pub(crate) use client::Floor;
pub(crate) use node::{FLOOR_FILE_BYTES, FloorConfig, serve_floor};
