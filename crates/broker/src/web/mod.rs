//! The dashboard port: serves an `axum` router to browsers over HTTP/1.1.
//!
//! The router belongs to the program that runs the node. This module gives it the protections of the client port: TLS,
//! logins, and the limits on connections and their memory.

mod connection;
mod forms;
mod host;
pub(crate) mod monitoring;
mod request;
mod server;
mod sign_ins;
#[cfg(test)]
mod tests;

pub use connection::WebConnection;
pub use forms::{FormKey, FormUse};
pub use request::{RequestBody, is_from_web_page};
pub use server::WebServer;
pub use sign_ins::{Purpose, SignIns};
