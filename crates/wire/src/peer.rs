//! The protocol between nodes, `quorate.peer.v1`. Generated from `proto/quorate/peer/v1`, which documents every message
//! and field.

#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]

pub use generated::*;

/// The generated code refers to `quorate.v1` as `super::super::v1`, so it must be two levels below the crate root.
mod generated {
    tonic::include_proto!("quorate.peer.v1");
}
