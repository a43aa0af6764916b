//! The batcher collects operations into Raft entries while this node leads a group. The operations come from the
//! *gateways* of all nodes, which accept the clients' requests.
//!
//! It proposes the next entry when the leader's own fsync of the previous entry has finished, or when enough operations
//! for a full entry are queued. So an idle batcher proposes an operation at once, and under load each entry contains
//! the operations that arrived during one fsync. Several entries can be waiting for a majority at the same time. An
//! entry with only settlements (such as acks) that is not full waits until the earlier entries are applied. Acks for
//! which no client waits are held for up to 2 ms, so that they can share the entry of the next publish.

mod entry_builder;
mod outcome;
mod proposer;
mod task;

pub(crate) use outcome::{LinkResponse, Outcome, ReplyTo};
pub(crate) use proposer::{GroupProposer, Proposed, Proposer};
pub(crate) use task::{Batcher, BatcherOptions, Submission};
