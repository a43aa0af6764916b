//! Posts one leased message, and settles it.

use super::connection::Connection;
use super::retries::delay_after;
use super::server::{Answer, Server};
use crate::memory::Charge;
use quorate_broker::VhostClient;
use quorate_http_api::Received;
use quorate_machine::{LeaseRun, Settlement, Verdict};
use quorate_types::{ConsumerId, FailureText, Refusal};
use std::sync::Arc;

/// A message that is leased to the consumer.
pub(super) struct Held {
    pub(super) message: Received,
    /// The attempts that count, including this one.
    pub(super) attempts: u32,
    /// See [`Consumer::set_sent`].
    pub(super) granted_end: u64,
    pub(super) _memory: Charge,
}

/// The handles that a running request needs.
#[derive(Clone)]
pub(super) struct Poster<'a> {
    pub(super) server: &'a Server<'a>,
    pub(super) vhost: Arc<VhostClient>,
    pub(super) consumer: ConsumerId,
    /// Identifies the queue in the IDs of its messages.
    pub(super) origin: u128,
    pub(super) is_ordered_by_key: bool,
}

/// A request that has ended. Unless the answer is an error or [`Answer::Gone`], its message is settled.
pub(super) struct Finished {
    pub(super) held: Held,
    pub(super) answer: Result<Answer, Refusal>,
    pub(super) connection: Option<Connection>,
}

impl Poster<'_> {
    pub(super) async fn deliver(
        self,
        held: Held,
        mut connection: Option<Connection>,
        random: u64,
    ) -> Finished {
        // Every attempt has the same ID, also on another leader.
        let id = format!("msg_{:032x}_{}", self.origin, held.message.position);

        let answer = async {
            let answer = self.server.post(&id, &held.message, &mut connection).await?;
            self.settle_after(&answer, &held, random).await?;
            Ok(answer)
        };
        let answer = answer.await;

        Finished { held, answer, connection }
    }

    async fn settle_after(&self, answer: &Answer, held: &Held, random: u64) -> Result<(), Refusal> {
        match answer {
            Answer::Accepted => self.settle(vec![held.settlement(Verdict::Ack)]).await,
            Answer::Gone => Ok(()),
            Answer::Failed(failure) => {
                let delay = delay_after(held.attempts, random).max(failure.retry_after);
                let nack = Verdict::NackAfter { delay_ms: delay.as_millis().try_into().unwrap_or(u32::MAX) };
                let failure = FailureText::sanitize(&failure.reason);
                self.settle(vec![Settlement { failure, ..held.settlement(nack) }]).await?;

                // The key stays busy until the replica shows which leases the nack has revoked.
                if self.is_ordered_by_key { self.vhost.catch_up().await } else { Ok(()) }
            }
        }
    }

    /// Ignores stale leases, because their messages are delivered again.
    pub(super) async fn settle(&self, settlements: Vec<Settlement>) -> Result<(), Refusal> {
        if !settlements.is_empty() {
            self.vhost.settle(self.consumer, Ok(settlements)).await.outcome().await?;
        }
        Ok(())
    }

    pub(super) fn leases(&self) -> Result<Vec<LeaseRun>, Refusal> {
        self.vhost.read(|vhost| vhost.leases_of(self.consumer))
    }
}

impl Held {
    pub(super) fn is_in(&self, lease: &LeaseRun) -> bool {
        lease.attempt == self.message.attempt
            && (lease.position..lease.position + lease.count).contains(&self.message.position)
    }

    pub(super) fn settlement(&self, verdict: Verdict) -> Settlement {
        let Received { position, attempt, .. } = self.message;
        Settlement { first: position, last: position, attempt, verdict, failure: None }
    }
}
