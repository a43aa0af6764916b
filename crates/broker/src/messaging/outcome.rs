//! Waits for the outcome of a publish or commit, and records it.

use super::VhostClient;
use crate::data::forwarder::Completion;
use crate::data::gateway::unexpected_answer;
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Spans;
use quorate_auth::hide_in_refusal;
use quorate_machine::{Answer, Appended, Publishes, RenderedReply};
use quorate_types::Reason;
use quorate_types::{LogId, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A publish or commit whose outcome is not known yet.
#[must_use = "the publish is counted when its outcome is awaited"]
pub struct PendingPublish {
    pub(super) vhost: Arc<VhostClient>,
    pub(super) submission: Result<Submission, Refusal>,
    pub(super) retry_after: Option<Duration>,
    pub(super) spans: Spans,
}

/// An operation that is queued for the leader.
pub(super) struct Submission {
    pub(super) answer: oneshot::Receiver<Completion>,
    pub(super) started_at: Instant,
    pub(super) deadline: Instant,
    /// The size of each publish's payloads.
    pub(super) sizes: Vec<u32>,
    pub(super) publishes: Publishes,
    /// Number of messages that a commit settles.
    pub(super) settled_messages: u64,
    pub(super) refused: LocalRefusals,
}

/// The publishes that this node has refused, by their index, or its refusal of the whole request.
type LocalRefusals = Result<BTreeMap<usize, Refusal>, Refusal>;

/// A publish or commit that the group has applied. Its stored messages are on the disks of a majority.
#[derive(Debug)]
pub struct Published {
    /// The outcome of each publish, in order. All of a commit's outcomes are successes, and it has none if it only settles.
    pub outcomes: Vec<Result<Appended, Refusal>>,
    /// The log entry of the operation.
    pub log_id: LogId,
}

impl PendingPublish {
    /// The refusal, if nothing was queued. Unless it is final, a later publish would overtake this one.
    pub fn early_refusal(&self) -> Option<&Refusal> {
        self.submission.as_ref().err()
    }

    /// The time until a rate quota allows the publish, if the quota has refused it.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Waits for the group's answer, until the group has been silent for the operation timeout.
    ///
    /// # Errors
    /// Nothing was stored if the refusal is [final](Refusal::is_final). Otherwise the outcome is unknown.
    pub async fn outcome(self) -> Result<Published, Refusal> {
        let Self { vhost, submission, spans, .. } = self;
        let mut result = match submission {
            Ok(submission) => submission.finish(&vhost).await,
            Err(refusal) => Err(refusal),
        };

        let refusals: Vec<&mut Refusal> = match &mut result {
            Ok(published) => {
                published.outcomes.iter_mut().filter_map(|outcome| outcome.as_mut().err()).collect()
            }
            Err(refusal) => vec![refusal],
        };
        spans.end(refusals.first().map(|refusal| &**refusal));

        for refusal in refusals {
            vhost.client.report_refused_publish(refusal);
            hide_in_refusal(refusal, &vhost.client.caller, vhost.name.as_str());
        }
        result
    }
}

impl Submission {
    async fn finish(self, vhost: &VhostClient) -> Result<Published, Refusal> {
        let reply = vhost.wait_for_answer(self.answer, self.deadline).await.reply;

        let metrics = &vhost.parts.metrics;
        let result = Published::from_reply(reply, self.refused);
        match &result {
            Ok(published) => {
                published.record(&self.sizes, self.started_at.elapsed(), metrics);
                metrics.settled_messages.inc_by(self.settled_messages);
                published.record_unrouted(&self.publishes, vhost);

                for _ in published.outcomes.iter().flatten().filter(|appended| !appended.refused.is_empty()) {
                    vhost.client.report_refused_publish(&Refusal::new(
                        Reason::BacklogFull,
                        "a full queue has refused a message",
                    ));
                }
            }
            Err(_) if self.settled_messages > 0 => {
                metrics.settle_refused.inc();
            }
            Err(_) => {}
        }
        result
    }
}

impl Published {
    /// A success stands even if this node has refused the request. It is the result of an earlier attempt, perhaps through a
    /// node with other limits.
    fn from_reply(reply: RenderedReply, refused: LocalRefusals) -> Result<Self, Refusal> {
        match reply {
            Ok(Answer::Published { outcomes, log_id }) if !outcomes.is_empty() => {
                let mut refused = refused.unwrap_or_default();
                let outcomes = outcomes.into_iter().enumerate().map(|(index, outcome)| {
                    outcome.map_err(|error| refused.remove(&index).unwrap_or_else(|| error.into()))
                });
                Ok(Self { outcomes: outcomes.collect(), log_id })
            }
            Ok(Answer::Committed { appended, log_id }) => {
                Ok(Self { outcomes: appended.into_iter().map(Ok).collect(), log_id })
            }
            Ok(other) => Err(unexpected_answer(&other)),
            Err(refusal) if refusal.is_final() => Err(refused.err().unwrap_or(refusal)),
            // The sequence number was not used up, or had been used before. That matters more than this node's reason.
            Err(refusal) => Err(refusal),
        }
    }

    fn record_unrouted(&self, publishes: &Publishes, vhost: &VhostClient) {
        let mut outcomes = self.outcomes.iter().enumerate();
        let unrouted =
            outcomes.find_map(|(index, outcome)| Some((index, outcome.as_ref().ok()?.discarded.first()?)));

        if let Some((index, discarded)) = unrouted
            && let Some(publish) = publishes.iter().nth(index)
        {
            vhost.client.admission.details().record_unrouted(&vhost.name, &publish, discarded.first);
        }
    }

    fn record(&self, sizes: &[u32], latency: Duration, metrics: &DataMetrics) {
        let mut messages = 0;
        let mut bytes = 0;
        for (outcome, size) in self.outcomes.iter().zip(sizes) {
            let Ok(appended) = outcome else { continue };

            if appended.duplicate_of.is_some() {
                metrics.publish_duplicates.inc();
            } else {
                let confirmed =
                    u64::from(appended.count - appended.refused.iter().map(|range| range.count).sum::<u32>());
                messages += confirmed;
                bytes += u64::from(*size) * confirmed / u64::from(appended.count.max(1));
            }
        }

        if messages > 0 {
            metrics.published(messages, bytes, latency);
        }
    }
}

#[cfg(test)]
#[path = "outcome_tests.rs"]
mod tests;
