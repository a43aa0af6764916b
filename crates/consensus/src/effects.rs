//! Events through which Raft groups notify the rest of the node, for example of messages to deliver.

use quorate_machine::{Effect, EntryEvents};
use quorate_types::{GroupId, LogId};

/// Receives the events of all groups of a node.
///
/// The events of one group arrive in order. Different groups call from different tasks, and never while their state
/// machine is locked. An implementation must not block; it should only queue the event.
pub trait EffectSink: Send + Sync + 'static {
    /// Receives one event of `group`.
    fn emit(&self, group: GroupId, event: GroupEvent);

    /// Receives each entry that a virtual host has applied, after its replies and effects. A replay can pass an entry again.
    fn record(&self, _group: GroupId, _entry: &EntryEvents<'_>) {}
}

/// An event in one of this node's replicas. Events are hints: a receiver that misses some must read the state instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// An applied entry had effects. Not sent for entries that were in the log when the replica started, because they
    /// may have been applied before.
    Effects {
        /// The entry.
        at: LogId,
        /// The effects, in order. Excludes [`Effect::DropBlock`], which this crate handles itself.
        effects: Vec<Effect>,
    },
    /// All entries that were in the log when the replica started are applied, truncated or replaced by a snapshot, so
    /// the effects of later entries are reported. Sent once per start. The replica may still be behind the leader.
    CaughtUp,
    /// A snapshot from the leader replaced the state. The effects of the skipped entries are never reported.
    Installed,
}
