//! The protocol between nodes, `quorate.peer.v1`. Generated from `proto/quorate/peer/v1`, which documents every message
//! and field.

#![allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, reason = "generated")]

tonic::include_proto!("quorate.peer.v1");
