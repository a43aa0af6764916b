//! Tests of the storage through its public interface.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::cast_possible_truncation,
    reason = "tests fail by panicking"
)]

mod contract;
mod crash;
mod damage;
mod retirement;
#[path = "../support/mod.rs"]
mod support;
