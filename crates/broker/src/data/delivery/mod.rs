//! Delivery turns the leases that a group's state machine grants into messages for the consumers connected to this
//! node.
//!
//! Every replica emits the state machine's decisions as effects. This node acts on the effects for its own consumers,
//! and reads the messages from its own replica. Effects are only hints. Each grant carries the number of messages
//! granted before it, so a missed grant is detected. Delivery then *reconciles*: it compares the replicated leases with
//! the live connections. It also reconciles after a snapshot, and periodically.

mod block_cache;
mod block_reader;
mod consumer_channel;
mod consumer_registry;
mod effects;
mod message_reader;
mod origin_headers;
mod pace;
mod replica;
mod task;
#[cfg(test)]
pub(crate) mod test_support;
mod watched_topics;

pub(crate) use block_cache::BlockCache;
pub(crate) use block_reader::BlockReader;
pub(crate) use consumer_channel::ConsumerChannel;
pub(crate) use effects::EffectRouter;
pub(crate) use message_reader::MessageReader;
pub use message_reader::{MessageForm, MessageRun};
pub(crate) use origin_headers::dead_letter_content;
#[cfg(test)]
pub(crate) use replica::MessageLocations;
pub(crate) use replica::{GroupReplica, MessageSource, Replica};
pub(crate) use task::Delivery;
pub(crate) use watched_topics::{Routing, WatchedTopics, Watcher};
