//! The HTTP API, with which scripts publish, pull and settle messages. `openapi.json` describes it.
//!
//! `server` logs the user in, and opens the virtual host or lets `relay` pass the request on. `publish`, `pull` and `settle`
//! translate one request each. `message` maps between the stored form of a message and HTTP, and also serves webhooks.

#[cfg(test)]
mod fuzz;
mod lease;
mod message;
mod parameters;
mod problem;
mod publish;
mod pull;
mod relay;
mod route;
mod server;
mod settle;

pub use message::Received;
pub use server::HttpApi;
