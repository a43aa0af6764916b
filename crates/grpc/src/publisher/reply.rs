//! Turns the outcome of a publish into the response to the publisher.

use quorate_broker::{Client, PendingPublish, Published};
use quorate_machine::{Appended, Discarded};
use quorate_types::{GroupId, LogId, Refusal};
use quorate_wire::error_of;
use quorate_wire::v1::{self, publish_response, topic_outcome};
use std::time::Duration;

/// A request that waits for its response.
pub(super) struct Pending {
    /// The group that receipts name.
    pub(super) group: GroupId,
    /// The advice for the next request, or 0 for none.
    pub(super) batch_messages_max: u32,
    pub(super) publish: Result<PendingPublish, Refusal>,
}

impl Pending {
    /// A request that has reached no virtual host.
    pub(super) fn refused(client: &Client, refusal: Refusal) -> Self {
        client.report_refused_publish(&refusal);
        Self { group: GroupId::SYSTEM, batch_messages_max: 0, publish: Err(refusal) }
    }

    pub(super) fn early_refusal(&self) -> Option<&Refusal> {
        self.publish.as_ref().map_or_else(Some, PendingPublish::early_refusal)
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        self.publish.as_ref().ok()?.retry_after()
    }

    pub(super) async fn outcomes(self) -> Outcomes {
        let result = match self.publish {
            Ok(publish) => publish.outcome().await,
            Err(refusal) => Err(refusal),
        };
        Outcomes::new(self.group, self.batch_messages_max, result)
    }
}

/// The outcome for each topic of a request. If the whole request was refused, there is only the first one.
pub(super) struct Outcomes {
    pub(super) first: Result<v1::Receipt, Refusal>,
    more: Vec<Result<v1::Receipt, Refusal>>,
    batch_messages_max: u32,
}

impl Outcomes {
    fn new(group: GroupId, batch_messages_max: u32, result: Result<Published, Refusal>) -> Self {
        let Published { outcomes, log_id } = match result {
            Ok(published) => published,
            Err(refusal) => return Self { first: Err(refusal), more: Vec::new(), batch_messages_max },
        };

        let mut receipts = outcomes.into_iter().map(|outcome| Ok(receipt(group, outcome?, log_id)));
        // A commit that only settles gets an empty receipt.
        let first = receipts.next().unwrap_or_else(|| Ok(receipt(group, Appended::default(), log_id)));
        Self { first, more: receipts.collect(), batch_messages_max }
    }

    /// The refusal, if it is the only outcome of the request.
    pub(super) fn single_refusal(&self) -> Option<&Refusal> {
        self.first.as_ref().err().filter(|_| self.more.is_empty())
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
        v1::PublishResponse {
            sequence,
            outcome: Some(first),
            extra_outcomes: more.collect(),
            batch_messages_max: self.batch_messages_max,
        }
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
mod tests {
    use super::*;

    #[test]
    fn duplicate_gets_its_first_receipt() {
        let duplicate = Appended { duplicate_of: Some(LogId { term: 1, index: 4 }), ..Appended::default() };
        let published = Published {
            outcomes: vec![Ok(duplicate), Ok(Appended::default())],
            log_id: LogId { term: 2, index: 9 },
        };

        let Outcomes { first, more, .. } = Outcomes::new(GroupId::new(1), 0, Ok(published));

        let receipts =
            [first].into_iter().chain(more).flatten().map(|one| (one.duplicate, one.term, one.index));
        assert_eq!(Vec::from_iter(receipts), [(true, 1, 4), (false, 2, 9)]);
    }
}
