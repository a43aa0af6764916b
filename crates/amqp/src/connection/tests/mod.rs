//! Transcript tests: bytes go in, and frames and requests come out.

mod closing;
mod consuming;
mod handshake;
pub(super) mod harness;
mod order;
mod publishing;
mod transactions;
