//! MQTT over WebSocket (§6 of MQTT 5, and RFC 6455).
//!
//! MQTT ignores the borders of frames, so a WebSocket is only another stream of bytes. Payloads pass through as they arrive. A
//! frame of any size therefore needs no buffer, and the limits on the memory of a connection hold as they do for TCP.

mod frames;
mod handshake;
mod stream;

pub(crate) use handshake::accept;
