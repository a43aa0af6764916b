//! The public API, `quorate.v1`. Generated from `proto/quorate/v1`, which documents every message and field.
//!
//! The types that contain user messages are hand-written: see [`crate::raw_messages`]. The other messages implement
//! `Serialize` with the field names of `proto/`, and leave out passwords.

#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]

pub use crate::raw_messages::{PublishRequest, Run, TopicMessages};

tonic::include_proto!("quorate.v1");

/// Descriptors of the whole public interface, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("quorate.v1");
