//! Stores messages in Quorate, in transactions. A refused batch leaves no copy in any queue, so retries keep the order.

use super::checkpoint::{CheckpointQueue, Progress, RANGES_MAX, Record, Stamp};
use super::copy::Copier;
use super::peer::{Peer, is_reply_to};
use super::positions::Positions;
use super::problem::Problem;
use super::source::{Held, ack_in_transaction};
use quorate_amqp::client::{Event, Input};
use quorate_amqp::codec::method::TxCommit;
use quorate_types::simulation;

/// The channel of a link at its destination.
pub(super) struct Transactions {
    /// `None` if the shovel has nothing to remember.
    pub(super) checkpoint: Option<CheckpointQueue>,
    /// Whether the source is on the same channel, so that each transaction also acks its messages.
    pub(super) is_atomic: bool,
}

impl Transactions {
    /// Stores the messages that `progress` does not list, together with the new progress. Returns how many of them an exchange has
    /// discarded. After a failure, only the checkpoint tells whether they are stored.
    pub(super) async fn store(
        &mut self,
        peer: &mut Peer,
        batch: &mut [Held],
        copier: &Copier<'_>,
        progress: &mut Progress,
        stamp: Stamp,
    ) -> Result<u64, Problem> {
        let mut next = progress.clone();

        for held in &*batch {
            if next.stored.insert(held.position) || simulation::bug_enabled("a link ignores its checkpoint") {
                copier.publish(peer, &held.message)?;
                next.remaining = next.remaining.map(|count| count.saturating_sub(1));
            } else {
                simulation::reached("link skipped a stored message");
            }
        }
        next.stored.limit_ranges(RANGES_MAX);
        if self.is_atomic {
            next.stored = Positions::default();
        }

        // The checkpoint is acked first, because the ack of the batch would cover it.
        if let Some(queue) = &mut self.checkpoint {
            queue.replace(peer, &Record { stamp, progress: Some(next.clone()) });
        }
        if self.is_atomic {
            ack_in_transaction(peer, batch);
        }

        let discarded = commit(peer).await?;
        batch.iter_mut().for_each(|held| held.is_stored = true);
        *progress = next;

        if let Some(queue) = &mut self.checkpoint {
            queue.read_up_to(peer, stamp).await?;
        }
        Ok(discarded)
    }
}

/// Has no time limit, because the server holds a commit during a shortage. Returns the number of returned messages.
async fn commit(peer: &mut Peer) -> Result<u64, Problem> {
    let is_answer = |input: &Input| {
        matches!(input, Input::Event(Event::Returned { .. })) || is_reply_to(TxCommit::ID, input)
    };
    peer.send(TxCommit {});

    let mut returned = 0;
    while let Input::Event(_) = peer.wait_for(is_answer).await? {
        returned += 1;
    }
    Ok(returned)
}
