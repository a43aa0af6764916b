//! Tests the client against an in-memory fake node that injects connection failures.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test")]

mod backing_up;
mod cancelling;
mod consuming;
mod exports;
mod fake;
mod plain_text;
mod prefetching;
mod producing;
mod proxy;
mod publishing;
mod requesting;
