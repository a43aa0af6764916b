//! Raft's messages between nodes: the client and the server of the gRPC service `quorate.peer.v1.Raft`, and of the
//! connections that carry log entries.

mod append_connection;
mod append_stream;
mod client;
mod heartbeat_route;
mod pacing;
mod peers;
mod pipeline;
mod repair_requests;
mod service;
mod snapshot_receiver;
mod snapshot_sender;

pub(crate) use client::{Client, ClientFactory};
pub(crate) use peers::Peers;
pub(crate) use repair_requests::{request_entry, request_snapshot};
pub use service::RaftService;
