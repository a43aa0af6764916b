//! MQTT sessions, shared subscriptions, wills and retained messages.

mod deliveries;
mod fixture;
mod model;
mod random;
mod retained;
mod sessions;
mod wills;
