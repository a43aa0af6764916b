//! The client against a node in memory that breaks connections in the middle.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test")]

mod cancelling;
mod consuming;
mod exports;
mod fake;
mod pausing;
mod plain_text;
mod prefetching;
mod producing;
mod publishing;
