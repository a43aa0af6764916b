//! Arguments of the operations that report what the leader has read from blocks: compaction, merging and backfill.
//! `apply` never reads blocks itself.
//!
//! A topic's *block* refers to consecutive messages in one log entry. The *entry's block* is the payload section of the
//! entry that carries the operation, and consists of *fragments* (see [`crate::block`]). A *run* is consecutive
//! messages.

use crate::message::options::MessageOptions;
use quorate_types::{SubscriptionId, TopicId};
use serde::{Deserialize, Serialize};

/// A block that is replaced by copies of the messages that are still needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedBlock {
    /// The topic of the block.
    pub topic: TopicId,
    /// The offset of the block's first message.
    pub first: u64,
    /// The index of the log entry that holds the block.
    pub index: u64,
    /// The runs that are still needed, in ascending order.
    pub runs: Vec<RetainedRun>,
    /// All runs of subscriptions that contain messages of the block, in ascending order.
    pub unsettled: Vec<RunRef>,
}

/// Identifies a run of consecutive messages in a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunRef {
    /// The subscription.
    pub subscription: SubscriptionId,
    /// The first message of the run.
    pub location: RunLocation,
}

/// The location of a message in a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RunLocation {
    /// Ready, leased or delayed at this position.
    Queued(u64),
    /// The dead letter with this number.
    Dead(u64),
}

/// Consecutive messages of a compacted block that are still needed. They form one fragment of the new entry's block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedRun {
    /// The offset of the first message.
    pub offset: u64,
    /// Number of messages, at least 1.
    pub count: u32,
    /// Length of the fragment, in bytes.
    pub fragment_bytes: u32,
}

/// A block that replaces several consecutive blocks of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedBlock {
    /// The topic of the blocks.
    pub topic: TopicId,
    /// The offset of the first message.
    pub first: u64,
    /// The blocks to merge, in the order of their offsets.
    pub parts: Vec<MergeSource>,
    /// Length of the fragment that holds all their messages in the new entry's block, in bytes.
    pub fragment_bytes: u32,
}

/// One of the blocks that are merged into a [`MergedBlock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeSource {
    /// The index of the log entry that holds the block.
    pub index: u64,
    /// Number of messages in the block.
    pub count: u32,
}

/// Consecutive messages of a topic that match a selector during a backfill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Match {
    /// The offset of the first message.
    pub offset: u64,
    /// Number of messages, at least 1.
    pub count: u64,
    /// The options that the messages were published with.
    pub options: MessageOptions,
}
