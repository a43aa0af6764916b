//! Serves Quorate's gRPC API.
//!
//! A call arrives through `http2`, and may be passed on to another node by `proxy`. `services` gives it to `publisher`, to
//! `consumer`, or directly to the broker.

mod call;
mod consumer;
mod http2;
mod proxy;
mod publisher;
mod server;
mod services;

pub use call::{RpcResult, admin, refuse};
pub use server::Grpc;
