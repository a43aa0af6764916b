//! Step 3 of a publish: validates the request and encodes it as one operation and a fragment, which holds the payloads.

mod commit;
mod fragment;
mod messages;

use super::authorize::Denied;
use super::request;
use crate::data::gateway::GatewayLimits;
use quorate_machine::{Op, PublishView, Publishes, PublishesBuilder, Runs, ShardOp};
use quorate_types::{Refusal, Rope, ShardPlace};
use quorate_wire::v1;
use std::collections::BTreeMap;

/// A request that can be submitted.
#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) op: Op,
    /// The encoded messages.
    pub(super) fragment: Rope,
    pub(super) contents: Contents,
}

/// Facts about the encoded messages that the reply depends on, apart from the shard's answer.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// Length of the fragment.
    pub(super) bytes: u64,
    /// Length of each topic's part of the fragment.
    pub(super) topic_bytes: Vec<u32>,
    /// The topics that this node refused, by their index, and why. The shard refuses them as well, but cannot know the reason.
    pub(super) refused: Vec<(usize, Refusal)>,
}

/// Encodes a request for a shard.
///
/// # Errors
/// A refusal of the whole request. If a request publishes to several topics and is not a commit, it fails only if it is
/// too large. An invalid or denied topic is then refused separately: see [`Contents::refused`].
pub(super) fn encode(
    request: &v1::PublishRequest,
    limits: &GatewayLimits,
    shard: ShardPlace,
    denied: &Denied,
) -> Result<Encoded, Refusal> {
    if let Some(refusal) = &denied.commit {
        return Err(refusal.clone());
    }
    let encoder = Encoder { request, limits, shard, denied: &denied.topics };
    match &request.commit {
        Some(commit) => encoder.commit(commit),
        None => encoder.publish(),
    }
}

struct Encoder<'a> {
    request: &'a v1::PublishRequest,
    limits: &'a GatewayLimits,
    shard: ShardPlace,
    denied: &'a BTreeMap<usize, Refusal>,
}

impl Encoder<'_> {
    /// Encodes a request that is not a commit.
    fn publish(&self) -> Result<Encoded, Refusal> {
        let (publishes, fragment, contents) = self.publishes()?;

        // If the only topic is refused, the shard has nothing to store.
        if let ([(_, refusal)], 1) = (contents.refused.as_slice(), publishes.count()) {
            return Err(refusal.clone());
        }
        Ok(Encoded { op: ShardOp::Publish(publishes).into(), fragment, contents })
    }

    /// Encodes the publishes to all topics of the request. Their fragments are concatenated.
    ///
    /// A refused publish is encoded without messages, so that the operation has one result per topic of the request,
    /// even if a retry through another node reads them from the reply cache. A request may have a thousand topics with
    /// one message each, so this does not allocate per topic.
    fn publishes(&self) -> Result<(Publishes, Rope, Contents), Refusal> {
        self.check_limits()?;
        let mut publishes = PublishesBuilder::default();
        let (mut topic_bytes, mut refused) =
            (Vec::with_capacity(1 + self.request.extra_topics.len()), Vec::new());
        let mut runs = Vec::new();
        for (index, publish) in request::publishes(self.request).enumerate() {
            runs.clear();
            let publish = self.check_publish(index, publish, &mut runs).unwrap_or_else(|refusal| {
                refused.push((index, refusal));
                EMPTY_PUBLISH
            });
            topic_bytes.push(publish.fragment_bytes);
            publishes.push(&publish);
        }
        let accepted = topic_bytes.iter().zip(request::publishes(self.request));
        let accepted = accepted.filter(|(bytes, _)| **bytes > 0).map(|(_, (_, messages, _))| messages);
        let fragment = fragment::encode(self.request, accepted);
        let contents = Contents { bytes: fragment.len() as u64, topic_bytes, refused };
        Ok((publishes.build(), fragment, contents))
    }
}

/// A publish without messages, which the state machine refuses.
const EMPTY_PUBLISH: PublishView<'static> = PublishView {
    topic: "void",
    runs: Runs::Listed(&[]),
    fragment_bytes: 0,
    message_bytes_max: 0,
    create_topic: false,
    mandatory: false,
    unmatched: None,
    split_fragments: &[],
};

/// An operation that only uses up a sequence number. It takes the place of a request that [`encode`] has refused, so
/// that the client can continue its session with the next number.
pub(super) fn empty_publish() -> Op {
    ShardOp::Publish(Publishes::default()).into()
}

#[cfg(test)]
mod tests;
