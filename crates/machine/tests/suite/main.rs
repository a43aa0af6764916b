//! Integration tests of the state machine. They form one test binary, because each additional binary would compile the
//! crate's generic code again.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod common;
mod machine;
mod model;
mod properties;
