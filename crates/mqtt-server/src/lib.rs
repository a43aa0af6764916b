//! Serves MQTT 3.1.1 and 5, over TCP, TLS and WebSocket.
//!
//! [`quorate_mqtt::Connection`] makes all decisions of the protocol, and [`quorate_broker::MqttSession`] those about the session.
//! This crate connects the two, and gives them a socket and a clock (`task`). A node without a replica of the virtual host
//! passes the connection on.
//!
//! A change of leader only pauses a connection. If the outcome of an operation stays unknown, the connection is closed without an
//! acknowledgement, and the client repeats the operation on its next connection.

mod calls;
mod notices;
mod server;
mod task;
mod websocket;

pub use server::MqttServer;
