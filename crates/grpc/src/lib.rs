//! Serves Quorate's gRPC API.
//!
//! A call arrives through `http2`, and may be passed on to another node by `proxy`. `services` gives it to `publisher`, to
//! `consumer`, or directly to the broker.

mod admin_services;
mod call;
mod consumer;
mod health;
mod http2;
mod proxy;
mod publisher;
mod server;
mod services;

pub use admin_services::admin_routes;
pub use health::with_health_and_reflection;
pub use server::Grpc;
