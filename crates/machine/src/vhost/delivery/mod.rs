//! Delivery: the consumers of a queue, how messages are leased to them, and what happens when a lease ends.

pub(super) mod consumer;
mod grant;
mod grant_by_key;
pub(super) mod key_affinity;
mod key_window;
pub(super) mod requeue;
pub(super) mod round_robin;
pub(super) mod send_window;
