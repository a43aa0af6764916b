//! Dead letters: messages that a subscription has given up and keeps.

use crate::client::Client;
use crate::error::CallError;
use quorate_types::Reason;
use quorate_wire::v1;

/// What [`Client::redrive`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redriven {
    /// How many dead letters returned to the queue of their subscription.
    pub messages: u64,
    /// Others are left because the backlog of the subscription is full. They can be redriven when consumers have settled some
    /// messages.
    pub is_full: bool,
}

impl Client {
    /// Delivers dead letters of a subscription again: each is appended to the end of the queue exactly once. No attempt is counted,
    /// and there is no time to live.
    ///
    /// `letters`: which, by their numbers, in ascending order and at most 10,000 ranges. [`Client::peek`] with the state
    /// [`v1::PeekState::Dead`] lists them. Empty: all that exist now, on all shards. In a namespace with several shards, numbers are
    /// counted per shard, so ranges are refused with `WRONG_SHARD` unless a shard is chosen ([`Client::on_shard`]).
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, `WRONG_SHARD`, or no answer. The messages that
    /// were redriven before the error stay in the queue; call it again for the others.
    pub async fn redrive(
        &self,
        subscription: &str,
        letters: &[v1::DeadLetterRange],
    ) -> Result<Redriven, CallError> {
        self.redrive_from(subscription, letters, false).await
    }

    /// Returns messages that wait in a subscription of a dead-letter topic to the subscriptions that gave them up, as [`Client::redrive`]
    /// does. Messages that are no dead letters, or that consumers hold, stay.
    ///
    /// `positions`: which, by their positions, in ascending order and at most 10,000 ranges. Empty: all, on all shards.
    ///
    /// # Errors
    /// As [`Client::redrive`]. `PERMISSION_DENIED` unless the user may configure all names of the namespace.
    pub async fn redrive_to_origin(
        &self,
        subscription: &str,
        positions: &[v1::DeadLetterRange],
    ) -> Result<Redriven, CallError> {
        self.redrive_from(subscription, positions, true).await
    }

    async fn redrive_from(
        &self,
        subscription: &str,
        letters: &[v1::DeadLetterRange],
        to_origin: bool,
    ) -> Result<Redriven, CallError> {
        let mut redriven = Redriven::default();
        for part in self.parts_for(letters).await? {
            let mut letters = letters.to_vec();
            loop {
                let request = v1::RedriveDeadLettersRequest {
                    namespace: self.here(),
                    subscription: subscription.to_owned(),
                    letters: letters.clone(),
                    to_origin,
                    number: None,
                    shard: None,
                };
                let changed = part.change(request, |mut admin, request| async move {
                    admin.redrive_dead_letters(request).await
                });
                let left = match changed.await {
                    Ok(response) => {
                        redriven.messages += response.messages;
                        response.left
                    }
                    Err(CallError::Refused(refusal)) if refusal.reason == Reason::BacklogFull => {
                        redriven.is_full = true;
                        None
                    }
                    Err(error) => return Err(error),
                };
                let Some(left) = left else { break };
                letters = remaining(letters, left);
            }
        }
        Ok(redriven)
    }

    /// Deletes dead letters of a subscription, and returns how many. `letters` as with [`Client::redrive`].
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, `WRONG_SHARD`, or no answer.
    pub async fn discard(
        &self,
        subscription: &str,
        letters: &[v1::DeadLetterRange],
    ) -> Result<u64, CallError> {
        let mut messages = 0;
        for part in self.parts_for(letters).await? {
            let mut letters = letters.to_vec();
            loop {
                let request = v1::DiscardDeadLettersRequest {
                    namespace: self.here(),
                    subscription: subscription.to_owned(),
                    letters: letters.clone(),
                    number: None,
                    shard: None,
                };
                let changed = part.change(request, |mut admin, request| async move {
                    admin.discard_dead_letters(request).await
                });
                let response = changed.await?;
                messages += response.messages;
                let Some(left) = response.left else { break };
                letters = remaining(letters, left);
            }
        }
        Ok(messages)
    }

    /// A client for each shard on which all dead letters are meant; this client if only some are, or if it is for one shard.
    async fn parts_for(&self, letters: &[v1::DeadLetterRange]) -> Result<Vec<Self>, CallError> {
        if self.shard().is_some() || !letters.is_empty() {
            return Ok(vec![self.clone()]);
        }
        let shards = self.shards().await?;
        Ok(if shards.are_several() {
            shards.numbers().map(|s| self.on_shard(s)).collect()
        } else {
            vec![self.clone()]
        })
    }
}

/// The ranges of the next request: the rest of the one where the last request stopped, and those after it.
fn remaining(letters: Vec<v1::DeadLetterRange>, left: v1::DeadLetterRange) -> Vec<v1::DeadLetterRange> {
    let later = letters.into_iter().filter(|range| range.first > left.last);
    std::iter::once(left).chain(later).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_request_begins_where_the_last_one_stopped() {
        let range = |first, last| v1::DeadLetterRange { first, last };
        let all = vec![range(0, 5), range(8, 20), range(30, 31)];
        assert_eq!(remaining(all, range(15, 20)), [range(15, 20), range(30, 31)]);
        assert_eq!(remaining(Vec::new(), range(7, 9)), [range(7, 9)]);
    }
}
