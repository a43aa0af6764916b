//! Submits the settlements of a client, and records them.

use super::VhostClient;
use crate::data::forwarder::{Operation, Submitted};
use crate::data::gateway::{ConsumerKey, unexpected_answer};
use crate::observe::traces::Spans;
use quorate_machine::{Answer, CommitSettle, SettleResult, Settlement, VhostOp};
use quorate_types::{ConsumerId, Refusal, Rope};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// A settle whose outcome is not known yet.
#[must_use = "the settle is counted when its outcome is awaited"]
pub struct PendingSettle {
    vhost: Arc<VhostClient>,
    submitted: Submitted,
    deadline: Instant,
    spans: Spans,
}

impl VhostClient {
    /// Queues the settlements of a consumer that this client has attached. Pass a request that the protocol has refused too, so
    /// that it is counted. A dropped future queues nothing.
    pub async fn settle(
        self: &Arc<Self>,
        consumer: ConsumerId,
        settlements: Result<Vec<Settlement>, Refusal>,
    ) -> PendingSettle {
        self.parts.metrics.settle_requests.inc();

        let mut spans = Spans::default();
        let submitted = match settlements {
            Ok(settlements) => {
                self.begin_settling(consumer, &settlements, &mut spans);

                let op = VhostOp::Settle { consumer, settlements }.into();
                self.submit(Operation::new(self.numbering(), op, Rope::new())).await
            }
            Err(refusal) => Err(refusal),
        };

        PendingSettle { vhost: Arc::clone(self), submitted, deadline: self.gateway.deadline(), spans }
    }

    /// Records the time of a consumer's ack, and begins a span for each traced message.
    pub(super) fn begin_settling(&self, consumer: ConsumerId, settlements: &[Settlement], spans: &mut Spans) {
        if let Some(active) = self.local_group.consumers.get(ConsumerKey::Number(consumer.number)) {
            active.begin_settling(settlements, &self.parts.traces, spans);
        }
    }

    /// Records the settlements of a [`VhostOp::SettleAndPublish`] as if they were settles. Returns the number of their messages.
    pub(super) fn begin_settles(
        &self,
        settles: &BTreeMap<ConsumerId, Vec<Settlement>>,
        spans: &mut Spans,
    ) -> u64 {
        for (consumer, settlements) in settles {
            self.parts.metrics.settle_requests.inc();
            self.begin_settling(*consumer, settlements, spans);
        }
        self.count_settled(settles.values().flatten())
    }

    /// Records the settlements of a commit as if they were a settle. Returns the number of their messages.
    pub(super) fn begin_commit_settles(&self, settles: &[CommitSettle], spans: &mut Spans) -> u64 {
        if settles.is_empty() {
            return 0;
        }
        self.parts.metrics.settle_requests.inc();

        for settle in settles {
            if let Some(active) = self.local_group.consumers.of_commit(settle) {
                active.begin_settling(&settle.settlements, &self.parts.traces, spans);
            }
        }

        self.count_settled(settles.iter().flat_map(|settle| &settle.settlements))
    }

    fn count_settled<'a>(&self, ranges: impl Iterator<Item = &'a Settlement>) -> u64 {
        // A retry of an applied commit succeeds whatever ranges it names, so the count is capped.
        let held_max = u64::from(self.limits().machine.credit_max);

        ranges.map(|range| range.last.saturating_sub(range.first).saturating_add(1).min(held_max)).sum()
    }
}

impl PendingSettle {
    /// The refusal, if nothing was queued.
    pub fn early_refusal(&self) -> Option<&Refusal> {
        self.submitted.as_ref().err()
    }

    /// Waits for the result of each settlement, until the group has been silent for the operation timeout. The results are durable.
    ///
    /// # Errors
    /// Nothing was settled if the refusal is [final](Refusal::is_final). Otherwise the outcome is unknown.
    pub async fn outcome(self) -> Result<Vec<SettleResult>, Refusal> {
        let Self { vhost, submitted, deadline, spans } = self;
        let reply = match submitted {
            Ok(answer) => vhost.wait_for_answer(answer, deadline).await.reply,
            Err(refusal) => Err(refusal),
        };
        let result = reply.and_then(|answer| match answer {
            Answer::Settled { results } => Ok(results),
            other => Err(unexpected_answer(&other)),
        });

        spans.end(result.as_ref().err());
        match &result {
            Ok(results) => vhost.parts.metrics.settled(results),
            Err(refusal) => {
                vhost.parts.metrics.settle_refused.inc();
                vhost.client.log_error(refusal);
            }
        }
        result
    }
}
