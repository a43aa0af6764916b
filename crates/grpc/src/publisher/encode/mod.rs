//! Validates a publish, and encodes it as one operation and a fragment, which holds the payloads.

mod commit;
mod fragment;
mod messages;

use super::request;
use quorate_broker::{EncodedPublish, RequestLimits};
use quorate_machine::{PublishView, Publishes, PublishesBuilder, Runs, VhostOp};
use quorate_types::{Refusal, Rope};
use quorate_wire::v1;
use std::collections::BTreeMap;

/// Encodes a request for its virtual host.
///
/// # Errors
/// A refusal of the whole request. If a request publishes to several topics and is not a commit, it fails only if it is
/// too large. An invalid or denied topic is then refused separately: see [`EncodedPublish::refused`].
pub(super) fn encode(
    request: &v1::PublishRequest,
    limits: &RequestLimits,
    denied: &BTreeMap<usize, Refusal>,
) -> Result<EncodedPublish, Refusal> {
    let encoder = Encoder { request, limits, denied };
    match &request.commit {
        Some(commit) => encoder.commit(commit),
        None => encoder.publish(),
    }
}

struct Encoder<'a> {
    request: &'a v1::PublishRequest,
    limits: &'a RequestLimits,
    denied: &'a BTreeMap<usize, Refusal>,
}

impl Encoder<'_> {
    /// Encodes a request that is not a commit.
    fn publish(&self) -> Result<EncodedPublish, Refusal> {
        let (publishes, payloads, mut refused) = self.publishes()?;

        // If the only topic is refused, the virtual host has nothing to store.
        if publishes.count() == 1
            && let Some(refusal) = refused.remove(&0)
        {
            return Err(refusal);
        }
        Ok(EncodedPublish { op: VhostOp::Publish(publishes), payloads, refused })
    }

    /// Encodes the publishes to all topics of the request. Their fragments are concatenated.
    ///
    /// A refused publish is encoded without messages, so that the operation has one result per topic of the request,
    /// even if a retry through another node reads them from the reply cache. A request may have a thousand topics with
    /// one message each, so this does not allocate per topic.
    fn publishes(&self) -> Result<(Publishes, Rope, BTreeMap<usize, Refusal>), Refusal> {
        self.check_limits()?;
        let mut publishes = PublishesBuilder::default();
        let mut refused = BTreeMap::new();
        let mut runs = Vec::new();
        for (index, publish) in request::publishes(self.request).enumerate() {
            runs.clear();
            let publish = self.check_publish(index, publish, &mut runs).unwrap_or_else(|refusal| {
                refused.insert(index, refusal);
                EMPTY_PUBLISH
            });

            publishes.push(&publish);
        }
        let accepted =
            request::publishes(self.request).enumerate().filter(|(index, _)| !refused.contains_key(index));
        let payloads = fragment::encode(self.request, accepted.map(|(_, (_, messages, _))| messages));
        Ok((publishes.build(), payloads, refused))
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
    allow_partial: false,
};

#[cfg(test)]
mod tests;
