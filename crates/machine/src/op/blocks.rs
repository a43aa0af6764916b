//! Arguments of the operations that report what the leader has read from blocks: rewriting and backfill.
//! `apply` never reads older blocks itself.
//!
//! The [entry block](crate::block) meant here is that of the entry that carries the operation.

use crate::message::options::MessageOptions;
use quorate_types::{QueueId, TopicId};
use serde::{Deserialize, Serialize};

/// One part of [`crate::VhostOp::Rewrite`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rewrite {
    /// Frees the disk space of the messages that are no longer needed. It has one fragment for each run.
    Compact(CompactedBlock),
    /// Frees the memory that a small log entry takes.
    Move(MovedFragments),
}

impl Rewrite {
    /// Number of bytes of the entry block that belong to this part.
    pub(crate) fn fragment_bytes(&self) -> u64 {
        match self {
            Self::Compact(block) => block.runs.iter().map(|run| u64::from(run.fragment_bytes)).sum(),
            Self::Move(moved) => moved.bytes.into(),
        }
    }

    /// The approximate memory of the part, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let lists = match self {
            Self::Compact(block) => size_of_val(&block.runs[..]) + size_of_val(&block.unsettled[..]),
            Self::Move(moved) => size_of_val(&moved.blocks[..]),
        };

        size_of::<Self>() + lists
    }
}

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
    /// All runs of queues that contain messages of the block, in ascending order.
    pub unsettled: Vec<RunRef>,
}

/// Identifies a run of consecutive messages in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunRef {
    /// The queue.
    pub queue: QueueId,
    /// The first message of the run.
    pub location: RunLocation,
}

/// The location of a message in a queue.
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

/// Adjacent fragments of an older log entry that were copied unchanged, and the blocks that refer to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedFragments {
    /// The index of the older entry.
    pub index: u64,
    /// The byte position of the first fragment in that entry's block.
    pub from: u32,
    /// Length of the fragments, in bytes.
    pub bytes: u32,
    /// The blocks whose messages are in the fragments.
    pub blocks: Vec<MovedBlock>,
}

/// A block of [`MovedFragments`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedBlock {
    /// The topic of the block.
    pub topic: TopicId,
    /// The offset of the block's first message.
    pub first: u64,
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

/// Consecutive messages of a queue whose payloads have the same size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredRun {
    /// The position of the first message.
    pub position: u64,
    /// Number of messages.
    pub count: u64,
    /// The size of each payload.
    pub payload_bytes: u32,
}
