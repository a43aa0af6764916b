//! Redrives (requeues) and discards dead letters: failed messages that a queue no longer delivers, but still
//! stores.

use crate::client::Client;
use crate::error::CallError;
use quorate_types::Reason;
use quorate_wire::v1::{DeadLetterRange, DiscardDeadLettersRequest, RedriveDeadLettersRequest};
use serde::Serialize;

/// The result of [`Client::redrive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RedriveResult {
    /// Number of dead letters that were requeued.
    pub messages: u64,
    /// Some dead letters remain because the queue's backlog is full. Redrive them after consumers have settled
    /// some messages.
    pub is_full: bool,
}

/// The action to take on the selected messages. `to_origin` and `queued` select the messages that a
/// dead-letter queue has received, instead of the dead letters that it keeps itself.
#[derive(Clone, Copy)]
enum Action {
    Redrive { to_origin: bool },
    Discard { queued: bool },
}

impl Client {
    /// Appends dead letters of a queue to the end of that queue, each exactly once, with no attempts counted and
    /// no time to live.
    ///
    /// `ranges` selects dead letters by number: at most 10,000 ranges, in ascending order. [`Client::peek`] with
    /// [`crate::v1::PeekState::Dead`] shows the numbers. An empty list selects all current dead letters.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, or no answer. The
    /// messages that were redriven before the error stay in the queue. Call again for the others.
    pub async fn redrive(&self, queue: &str, ranges: &[DeadLetterRange]) -> Result<RedriveResult, CallError> {
        self.run_in_steps(Action::Redrive { to_origin: false }, queue, ranges).await
    }

    /// Like [`Client::redrive`], but for a dead-letter queue: moves its messages back to the
    /// queues that dead-lettered them. Leased messages and messages that are not dead letters are skipped.
    ///
    /// `positions` selects messages by their position in the queue, which [`Client::peek`] shows: at most 10,000
    /// ranges, in ascending order. An empty list selects all messages.
    ///
    /// # Errors
    /// As [`Client::redrive`]. `PERMISSION_DENIED` unless the user has the `configure` permission for all names (`#`)
    /// of the virtual host.
    pub async fn redrive_to_origin(
        &self,
        queue: &str,
        positions: &[DeadLetterRange],
    ) -> Result<RedriveResult, CallError> {
        self.run_in_steps(Action::Redrive { to_origin: true }, queue, positions).await
    }

    /// Deletes dead letters of a queue, and returns their number. See [`Client::redrive`] for `ranges`.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, or no answer.
    pub async fn discard(&self, queue: &str, ranges: &[DeadLetterRange]) -> Result<u64, CallError> {
        Ok(self.run_in_steps(Action::Discard { queued: false }, queue, ranges).await?.messages)
    }

    /// Like [`Client::discard`], but for a dead-letter queue: deletes its messages. Leased
    /// messages and messages that are not dead letters are skipped. See [`Client::redrive_to_origin`] for `positions`.
    ///
    /// # Errors
    /// As [`Client::discard`].
    pub async fn discard_queued(&self, queue: &str, positions: &[DeadLetterRange]) -> Result<u64, CallError> {
        Ok(self.run_in_steps(Action::Discard { queued: true }, queue, positions).await?.messages)
    }

    /// Sends one request. Returns the number of messages handled and, if the node stopped early, the unprocessed part
    /// of the range that it stopped in.
    async fn run_step(
        &self,
        action: Action,
        queue: &str,
        ranges: Vec<DeadLetterRange>,
    ) -> Result<(u64, Option<DeadLetterRange>), CallError> {
        let (vhost, queue) = self.full_name(queue);
        match action {
            Action::Redrive { to_origin } => {
                let request =
                    RedriveDeadLettersRequest { vhost, queue, ranges, to_origin, ..Default::default() };
                let done =
                    self.change(request, async |node, r| node.admin().redrive_dead_letters(r).await).await?;
                Ok((done.messages, done.remaining))
            }
            Action::Discard { queued } => {
                let request =
                    DiscardDeadLettersRequest { vhost, queue, ranges, queued, ..Default::default() };
                let done =
                    self.change(request, async |node, r| node.admin().discard_dead_letters(r).await).await?;
                Ok((done.messages, done.remaining))
            }
        }
    }

    /// Sends requests until all ranges are done or the queue's backlog is full.
    async fn run_in_steps(
        &self,
        action: Action,
        queue: &str,
        ranges: &[DeadLetterRange],
    ) -> Result<RedriveResult, CallError> {
        let mut result = RedriveResult::default();
        let mut next = Some(ranges.to_vec());

        while let Some(ranges) = next.take() {
            match self.run_step(action, queue, ranges.clone()).await {
                Ok((messages, rest)) => {
                    result.messages += messages;
                    next = rest.map(|rest| remaining_ranges(ranges, rest));
                }
                Err(CallError::Refused(refusal)) if refusal.reason == Reason::BacklogFull => {
                    result.is_full = true
                }
                Err(error) => return Err(error),
            }
        }
        Ok(result)
    }
}

/// Returns the ranges for the next request: the rest of the range in which the last request stopped, and all later
/// ranges.
fn remaining_ranges(ranges: Vec<DeadLetterRange>, rest: DeadLetterRange) -> Vec<DeadLetterRange> {
    let later = ranges.into_iter().filter(|range| range.first > rest.last);
    std::iter::once(rest).chain(later).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_request_resumes_where_the_last_one_stopped() {
        let range = |first, last| DeadLetterRange { first, last };
        let all = vec![range(0, 5), range(8, 20), range(30, 31)];
        assert_eq!(remaining_ranges(all, range(15, 20)), [range(15, 20), range(30, 31)]);
        assert_eq!(remaining_ranges(Vec::new(), range(7, 9)), [range(7, 9)]);
    }
}
