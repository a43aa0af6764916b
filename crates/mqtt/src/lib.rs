//! MQTT 3.1.1 and 5, without sockets, clocks or tasks.
//!
//! [`codec`] reads and writes packets. Section numbers (§) refer to the specification of MQTT 5.

pub mod client;
pub mod codec;
