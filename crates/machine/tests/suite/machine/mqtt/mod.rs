//! MQTT sessions, shared subscriptions, wills and retained messages.

mod absence;
mod dead_letters;
mod deliveries;
mod fixture;
mod model;
mod parked;
mod random;
mod retained;
mod sessions;
mod wills;
