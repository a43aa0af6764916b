//! Encodes a commit: settlements and publishes that are applied atomically.

use super::{Encoder, request};
use crate::consumer;
use quorate_broker::EncodedPublish;
use quorate_machine::{Commit, CommitSettle, Invalid, OpError, Publishes, VhostOp};
use quorate_types::{Refusal, Rope};
use quorate_wire::{self as wire, v1};
use std::collections::BTreeMap;

impl Encoder<'_> {
    /// Encodes a commit. If any part is invalid or denied, the whole commit is refused.
    pub(super) fn commit(&self, commit: &v1::Commit) -> Result<EncodedPublish, Refusal> {
        consumer::check_count(request::settlement_count(self.request))?;
        let settles = commit.settles.iter().map(settle).collect::<Result<Vec<_>, _>>()?;
        let (publishes, payloads, mut refused) = if request::has_publishes(self.request) {
            self.publishes()?
        } else if settles.is_empty() {
            return Err(OpError::from(Invalid::EmptyCommit).into());
        } else {
            (Publishes::default(), Rope::new(), BTreeMap::new())
        };
        if let Some((_, refusal)) = refused.pop_first() {
            return Err(refusal);
        }
        let op = VhostOp::Commit(Box::new(Commit { settles, publishes, must_store: commit.must_store }));
        Ok(EncodedPublish { op, payloads, refused })
    }
}

fn settle(settle: &v1::CommitSettle) -> Result<CommitSettle, Refusal> {
    Ok(CommitSettle {
        queue: wire::queue(&settle.queue)?,
        token: consumer::parse_consumer_token(&settle.identity)?,
        epoch: settle.epoch,
        settlements: consumer::settlements(&settle.settlements)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::encode::encode;
    use bytes::Bytes;
    use prost::Message as _;
    use quorate_broker::{Config, RequestLimits};
    use quorate_machine::{Settlement, Verdict};
    use quorate_types::Reason;

    fn settle(queue: &str, identity: usize, positions: &[u64]) -> v1::CommitSettle {
        let ack = v1::Verdict::Ack.into();
        let settlement = |p: &u64| v1::Settlement {
            first: *p,
            last: *p,
            attempt: 1,
            verdict: ack,
            delay_ms: None,
            failure: String::new(),
        };
        v1::CommitSettle {
            queue: queue.into(),
            identity: vec![7; identity].into(),
            epoch: 0,
            settlements: positions.iter().map(settlement).collect(),
        }
    }

    fn encoded(
        settles: Vec<v1::CommitSettle>,
        publishes: &[(&str, usize)],
    ) -> Result<(Commit, Rope), Refusal> {
        let message = |bytes: usize| {
            let payload = vec![7; bytes].into();
            Bytes::from(v1::Message { payload, ..Default::default() }.encode_to_vec())
        };
        let mut topics = publishes.iter().map(|(topic, bytes)| v1::TopicMessages {
            topic: Bytes::copy_from_slice(topic.as_bytes()),
            messages: vec![message(*bytes)],
            mandatory: false,
        });
        let first = topics.next().unwrap_or_default();
        let request = v1::PublishRequest {
            topic: String::from_utf8(first.topic.to_vec()).unwrap(),
            messages: first.messages,
            extra_topics: topics.collect(),
            commit: Some(v1::Commit { settles, must_store: false }),
            ..Default::default()
        };
        let limits = RequestLimits::new(&Config::default());
        let EncodedPublish { op, payloads: fragment, .. } = encode(&request, &limits, &BTreeMap::new())?;
        let VhostOp::Commit(commit) = op else { panic!("{op:?}") };
        Ok((*commit, fragment))
    }

    #[test]
    fn commit_contains_settlements_or_publishes_or_both() {
        let (commit, fragment) =
            encoded(vec![settle("s", 16, &[3, 4]), settle("z", 16, &[9])], &[("a", 1), ("b", 2)]).unwrap();
        let ack = |p| Settlement { first: p, last: p, attempt: 1, verdict: Verdict::Ack, failure: None };
        assert_eq!(commit.settles[0].settlements, [ack(3), ack(4)]);
        assert_eq!((commit.settles[1].queue.as_str(), commit.settles[1].token), ("z", [7; 16]));
        assert_eq!(commit.publishes.iter().map(|p| p.topic).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(commit.publishes.fragment_bytes(), fragment.len() as u64);
        let (only_settles, fragment) = encoded(vec![settle("s", 16, &[3])], &[]).unwrap();
        assert_eq!((only_settles.publishes.count(), fragment.len()), (0, 0));
        let (only_publishes, _) = encoded(vec![], &[("a", 1)]).unwrap();
        assert_eq!(only_publishes.settles, []);
    }

    #[test]
    fn commit_with_one_invalid_part_is_refused() {
        let reason = |settles, publishes: &[(&str, usize)]| encoded(settles, publishes).unwrap_err().reason;
        assert_eq!(reason(vec![], &[]), Reason::InvalidArgument);
        assert_eq!(reason(vec![settle("s", 15, &[1])], &[("a", 1)]), Reason::InvalidArgument);
        assert_eq!(reason(vec![settle("s", 0, &[1])], &[]), Reason::InvalidArgument);
        assert_eq!(reason(vec![settle("s", 16, &[])], &[("a", 1)]), Reason::InvalidArgument);
        assert_eq!(reason(vec![settle("no\nname", 16, &[1])], &[("a", 1)]), Reason::InvalidArgument);
        let many = |count| settle("s", 16, &vec![1; count]);
        assert_eq!(reason(vec![many(5_000), many(5_001)], &[]), Reason::LimitReached);
        let good = || vec![settle("s", 16, &[1])];
        assert_eq!(reason(good(), &[("a", 1), ("no\nname", 1)]), Reason::InvalidArgument);
        assert_eq!(reason(good(), &[("a", 1), ("b", 17 << 20)]), Reason::MessageTooLarge);
    }
}
