//! Compiles the Rust code in the client documentation as documentation tests.

#[doc = include_str!("../../../docs/clients/rust.md")]
struct RustClient;
