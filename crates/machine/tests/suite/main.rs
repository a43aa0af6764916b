//! Integration tests of the state machine. They form one test binary, because each additional binary would compile the
//! crate's generic code again.
#![expect(
    clippy::too_many_lines,
    reason = "the scripts and the model have tables with one arm for each action"
)]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod actions;
mod common;
mod fates;
mod frozen;
mod machine;
mod model;
mod properties;
