//! Delivery: the consumers of a queue, how messages are leased to them, and what happens when a lease ends.

pub(crate) mod attachment;
mod bursts;
pub(crate) mod consumer;
mod demand;
mod grant;
mod grant_by_key;
pub(crate) mod kept_leases;
pub(crate) mod key_affinity;
mod key_window;
mod lease_end;
pub(crate) mod requeue;
pub(crate) mod round_robin;
pub(crate) mod send_window;
mod settle;
mod view;
