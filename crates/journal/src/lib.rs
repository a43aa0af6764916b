//! The *journal*: a node's own record of what has happened to each message, for `quorate trace`.
//!
//! Each replica appends the [events](quorate_machine::MessageEvent) of its log entries to local files. The journal has a bounded size,
//! and holds routing keys and the names of clients, but no payloads, headers or plain IDs. It is not replicated, and nothing waits for its writes.
//!
//! A *frame* has the events of consecutive log entries. Entries that no frame covers are a *gap*, so the journal always knows what it
//! lacks. All replicas record the same events for an entry, so a [`Search`] can cross a gap on another node.

mod codec;
mod events;
mod files;
mod frame_builder;
#[cfg(test)]
mod frozen_formats;
mod journal;
mod reader;
mod search;
#[cfg(test)]
mod tests;
mod writer;

pub use files::check_formats;
pub use journal::{Journal, JournalStats};
pub use search::{Gap, Position, Search, Step, Story, Target};
