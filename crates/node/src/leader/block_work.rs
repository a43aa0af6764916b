//! The loop shared by all background tasks in which a leader works on stored messages.
//!
//! The state machine never reads message bodies, so the leader reads them: to find the messages that match a new
//! subscription, to copy the messages that compaction retains, and to merge small blocks. The leader proposes the
//! result. The state machine accepts it only if the data that the leader read has not changed since.
//!
//! A *block* holds the message payloads of one log entry, and a *fragment* is one part of a block. A *step* is one
//! bounded round of reading and proposing.

use crate::data::gateway::Gateway;
use bytes::{Bytes, BytesMut};
use quorate_consensus::Group;
use quorate_machine::{Op, block};
use quorate_types::{Refusal, Rope};
use std::time::Duration;
use tokio::sync::watch::error::RecvError;
use tokio::task::yield_now;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The delay after a failed step.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Maximum bytes that one step writes, unless its first block is larger: a quarter of the largest entry.
pub(super) const STEP_BYTES_MAX: u64 = 1 << 20;

/// One term in which this node leads a group.
pub(crate) struct Term {
    pub(crate) group: Group,
    pub(crate) number: u64,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

impl Term {
    /// Returns whether this node is stopping, or no longer leads the group in this term.
    pub(crate) fn has_ended(&self) -> bool {
        !self.group.leadership().borrow().is_leader_in(self.number) || self.stop.is_cancelled()
    }
}

/// An operation that a leader proposes.
pub(crate) struct Proposal {
    pub(crate) op: Op,
    /// The operation's part of the entry's block. Empty for an operation without messages.
    pub(crate) fragment: Rope,
}

/// Appends messages as one fragment, and returns the fragment's size in bytes.
pub(super) fn append_fragment(fragments: &mut BytesMut, bodies: &[Bytes]) -> u32 {
    let start_len = fragments.len();
    block::append_fragment(fragments, bodies);
    u32::try_from(fragments.len() - start_len).unwrap_or(u32::MAX)
}

/// Background work that reads stored messages and proposes operations about them, one bounded step at a time.
pub(crate) trait BlockWork {
    /// Waits until there may be work.
    ///
    /// # Errors
    /// When the group has stopped on this node.
    fn ready(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send;

    /// Reads the messages of one step and returns the operations to propose together. Empty if there is no work.
    ///
    /// # Errors
    /// When a block cannot be read. The step is repeated.
    fn step(&mut self) -> impl Future<Output = Result<Vec<Proposal>, Refusal>> + Send;

    /// Returns how long to wait before the next step. `has_proposed` is true if the last step proposed anything.
    fn pause(&mut self, has_proposed: bool) -> Duration;
}

/// Runs steps until the term ends. Never returns: the caller drops this future when the term ends.
pub(crate) async fn run(mut work: impl BlockWork, gateway: &Gateway, term: &Term) {
    while work.ready().await.is_ok() && !term.has_ended() {
        // Reading takes the state machine's lock. Yield so that entries can be applied between steps.
        yield_now().await;
        let pause = match step(&mut work, gateway, &term.group).await {
            Ok(has_proposed) => work.pause(has_proposed),
            Err(refusal) => {
                tracing::debug!(group = %term.group.id(), %refusal, "background work on stored messages failed: retrying");
                RETRY_AFTER
            }
        };
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
    std::future::pending().await
}

async fn step(work: &mut impl BlockWork, gateway: &Gateway, group: &Group) -> Result<bool, Refusal> {
    let proposals = work.step().await?;
    let has_proposed = !proposals.is_empty();
    let proposals =
        proposals.into_iter().map(|p| gateway.propose_with_fragment(group.id(), p.op, p.fragment));
    futures::future::join_all(proposals).await.into_iter().try_for_each(|answer| answer.map(drop))?;
    Ok(has_proposed)
}
