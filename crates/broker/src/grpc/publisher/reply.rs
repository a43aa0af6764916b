//! Turns the answer of a shard into the response to the publisher.

use super::encode::Contents;
use super::submit::Submitted;
use crate::admin::hidden_names::hide_in_refusal;
use crate::auth::Caller;
use crate::data::forwarder::wait_for_answer;
use crate::data::gateway::unexpected_answer;
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Spans;
use quorate_machine::{Answer, Appended, Discarded, OpError, RenderedReply};
use quorate_types::{GroupId, LogId, Reason, Refusal};
use quorate_wire::error_of;
use quorate_wire::v1::{self, publish_response, topic_outcome};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A request that has passed through the pipeline and waits for its response.
pub(super) struct Pending {
    pub(super) submitted: Result<Submitted, Refusal>,
    pub(super) arrived: Instant,
    pub(super) deadline: Instant,
    /// The traced messages of the request.
    pub(super) spans: Spans,
}

impl Pending {
    /// Waits for the answer until the deadline, and records it in metrics and traces.
    pub(super) async fn outcomes(self, metrics: &DataMetrics, caller: &Caller) -> Outcomes {
        let outcomes = match self.submitted {
            Ok(Submitted { namespace, group, answer, transfer_time, contents }) => {
                let reply = wait_for_answer(answer, self.deadline + transfer_time, group).await.reply;
                let mut outcomes = match contents {
                    Ok(contents) => Outcomes::from_reply(group, reply, contents),
                    Err(refusal) => Outcomes::from_refused_request(group, reply, refusal),
                };

                outcomes.refusals_mut().for_each(|refusal| hide_in_refusal(refusal, caller, &namespace));
                outcomes
            }
            Err(refusal) => Outcomes::refused(refusal),
        };
        outcomes.record_metrics(metrics, self.arrived.elapsed());
        self.spans.end(outcomes.first.as_ref().err());
        outcomes
    }
}

/// The outcome for each topic of a request. If the whole request was refused, there is only the first one.
pub(super) struct Outcomes {
    pub(super) first: Result<v1::Receipt, Refusal>,
    more: Vec<Result<v1::Receipt, Refusal>>,
    /// Encoded size of the messages that were stored.
    bytes: u64,
}

impl Outcomes {
    /// The whole request was refused.
    fn refused(refusal: Refusal) -> Self {
        Self { first: Err(refusal), more: Vec::new(), bytes: 0 }
    }

    /// The outcomes of a submitted publish or commit, given the shard's reply.
    fn from_reply(group: GroupId, reply: RenderedReply, contents: Contents) -> Self {
        match reply {
            Ok(Answer::Published { outcomes, log_id }) => {
                Self::from_topic_outcomes(group, outcomes, log_id, contents)
            }
            Ok(Answer::Committed { appended, log_id }) if appended.is_empty() => {
                let first = Ok(receipt(group, Appended::default(), log_id));
                Self { first, more: Vec::new(), bytes: contents.bytes }
            }
            Ok(Answer::Committed { appended, log_id }) => {
                Self::from_topic_outcomes(group, appended.into_iter().map(Ok).collect(), log_id, contents)
            }
            Ok(other) => Self::refused(unexpected_answer(&other)),
            Err(refusal) => Self::refused(refusal),
        }
    }

    /// The outcome of a request that this node refused, given the reply to the empty operation that was submitted
    /// instead.
    fn from_refused_request(group: GroupId, reply: RenderedReply, refusal: Refusal) -> Self {
        match reply {
            // An empty operation never succeeds. This is the result of an earlier attempt.
            Ok(_) => Self::from_reply(group, reply, Contents::default()),
            // The sequence number was not used up, or had been used before. The client needs to know that more than why
            // this node refused the request.
            Err(reply)
                if reply.is_retryable()
                    || reply.reason.ends_session()
                    || reply.reason == Reason::Duplicate =>
            {
                Self::refused(reply)
            }
            Err(_) => Self::refused(refusal),
        }
    }

    /// Combines the shard's outcome for each topic with this node's reasons for the topics that it refused.
    fn from_topic_outcomes(
        group: GroupId,
        outcomes: Vec<Result<Appended, OpError>>,
        log_id: LogId,
        contents: Contents,
    ) -> Self {
        let is_stored =
            |outcome: &Result<Appended, _>| outcome.as_ref().is_ok_and(|a| a.duplicate_of.is_none());
        let stored = outcomes.iter().zip(contents.topic_bytes).filter(|(outcome, _)| is_stored(outcome));
        let bytes = stored.map(|(_, bytes)| u64::from(bytes)).sum();
        let mut refused_here: BTreeMap<usize, Refusal> = contents.refused.into_iter().collect();
        let mut outcomes = outcomes.into_iter().enumerate().map(|(index, outcome)| match outcome {
            // Even if this node refused the topic, an earlier attempt through a node with other limits may have been
            // stored. Its result stands.
            Ok(appended) => Ok(receipt(group, appended, log_id)),
            Err(error) => Err(refused_here.remove(&index).unwrap_or_else(|| error.into())),
        });
        match outcomes.next() {
            Some(first) => Self { first, more: outcomes.collect(), bytes },
            None => Self::refused(unexpected_answer(&Answer::Published { outcomes: Vec::new(), log_id })),
        }
    }

    fn refusals_mut(&mut self) -> impl Iterator<Item = &mut Refusal> {
        std::iter::once(&mut self.first).chain(&mut self.more).filter_map(|outcome| outcome.as_mut().err())
    }

    /// Whether there is one outcome for the whole request.
    pub(super) fn is_single(&self) -> bool {
        self.more.is_empty()
    }

    /// Records stored, duplicate and refused messages in the metrics.
    fn record_metrics(&self, metrics: &DataMetrics, latency: Duration) {
        let mut messages = 0;
        for outcome in std::iter::once(&self.first).chain(&self.more) {
            match outcome {
                Ok(receipt) if receipt.duplicate => {
                    metrics.publish_duplicates.inc();
                }
                Ok(receipt) => messages += u64::from(receipt.count),
                Err(refusal) => metrics.publish_refused(refusal.reason),
            }
        }
        if messages > 0 {
            metrics.published(messages, self.bytes, latency);
        }
    }

    /// The response to the publisher.
    pub(super) fn response(self, sequence: u64) -> v1::PublishResponse {
        let first = match self.first {
            Ok(receipt) => publish_response::Outcome::Receipt(receipt),
            Err(refusal) => publish_response::Outcome::Error(error_of(&refusal)),
        };
        let outcome = |outcome| match outcome {
            Ok(receipt) => topic_outcome::Outcome::Receipt(receipt),
            Err(refusal) => topic_outcome::Outcome::Error(error_of(&refusal)),
        };
        let more = self.more.into_iter().map(|more| v1::TopicOutcome { outcome: Some(outcome(more)) });
        v1::PublishResponse { sequence, outcome: Some(first), extra_outcomes: more.collect() }
    }
}

fn range(discarded: &Discarded) -> v1::MessageRange {
    v1::MessageRange { first: discarded.first, count: discarded.count }
}

fn receipt(group: GroupId, appended: Appended, log_id: LogId) -> v1::Receipt {
    let log_id = appended.duplicate_of.unwrap_or(log_id);
    v1::Receipt {
        first_offset: appended.first_offset,
        count: appended.count,
        routed: appended.routed,
        group: group.get(),
        term: log_id.term,
        index: log_id.index,
        duplicate: appended.duplicate_of.is_some(),
        discarded: appended.discarded.iter().map(range).collect(),
    }
}

#[cfg(test)]
#[path = "reply_tests.rs"]
mod tests;
