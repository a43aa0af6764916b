//! The operations of MQTT. `vhost/mqtt` and `vhost/queue/mqtt` have their state.

mod connect;
mod deliveries;
mod publish;
mod subscribe;
