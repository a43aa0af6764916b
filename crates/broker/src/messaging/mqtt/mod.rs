//! The interface through which an MQTT connection uses its session.
//!
//! The state machine decides everything that must survive a node. [`MqttSession`] turns the requests of one connection into
//! operations, and leased messages into deliveries. The connection itself only handles packets.

mod access;
mod acks;
mod connect;
mod deliveries;
mod in_flight;
mod pace;
mod parking;
mod publish;
mod session;
pub(crate) mod stored;
mod subscriptions;

pub use session::MqttSession;
