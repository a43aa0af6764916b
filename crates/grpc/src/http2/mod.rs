//! Serves the gRPC calls of one client connection.
//!
//! This uses `h2` directly instead of tonic's server, which cannot limit memory: that server reads from a connection
//! while its credentials are being checked, and does not expose how many received bytes are in its buffers.

mod call;
mod connection;
mod gate;
mod request_body;
#[cfg(test)]
mod tests;

pub(crate) use connection::ClientServer;
