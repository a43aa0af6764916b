//! Splits the fragment of a publish where the size of its messages changes.
//!
//! The state has no size for each message, so each message counts as an equal share of its fragment. Without the split, one large
//! message would make a backlog limit in bytes evict or refuse the small messages that were published with it.

use super::Machine;
use crate::block::{self, FragmentHeader};
use crate::op::publishes::{PublishView, Publishes, PublishesBuilder};
use bytes::{Bytes, BytesMut};
use quorate_types::Rope;

impl Machine {
    /// Splits each publish whose messages differ in size and may reach a backlog limit in bytes, so that the messages of each
    /// fragment have one size. The leader calls this before it proposes an operation. `payloads` has the operation's
    /// fragments.
    ///
    /// Returns the new publishes and payloads, or `None` if no publish needs a split. A split publish is still stored or
    /// refused as a whole and has one result, but it takes more steps.
    pub fn split_by_size(&self, publishes: &Publishes, payloads: &Rope) -> Option<(Publishes, Bytes)> {
        let shard = self.shard().filter(|shard| shard.has_byte_limit())?;

        let mut steps_left = self.limits.steps_max.into();
        let needs_split: Vec<bool> = publishes
            .iter()
            .map(|publish| has_mixed_sizes(&publish) && shard.may_reach_byte_limit(&publish, &mut steps_left))
            .collect();
        if !needs_split.contains(&true) {
            return None;
        }

        let mut remaining = Bytes::from(payloads.parts().concat());
        let mut new_payloads = BytesMut::with_capacity(remaining.len());
        let mut new_publishes = PublishesBuilder::default();

        for (publish, needs_split) in publishes.iter().zip(needs_split) {
            let fragment = remaining.split_to(remaining.len().min(publish.fragment_bytes as usize));

            if needs_split {
                let bodies = block::bodies(&fragment, 0, 0, publish.count().try_into().ok()?).ok()?;
                let start = new_payloads.len();
                let headers = append_by_size(&mut new_payloads, &bodies);

                let fragment_bytes = (new_payloads.len() - start).try_into().ok()?;
                new_publishes.push(&PublishView { fragment_bytes, split_fragments: &headers, ..publish });
            } else {
                new_payloads.extend_from_slice(&fragment);
                new_publishes.push(&publish);
            }
        }

        Some((new_publishes.build(), new_payloads.freeze()))
    }
}

/// Whether the publish has a single fragment, in which some message is smaller than the largest.
fn has_mixed_sizes(publish: &PublishView<'_>) -> bool {
    let Ok(count @ 2..) = usize::try_from(publish.count()) else { return false };
    let body_bytes = (publish.fragment_bytes as usize).saturating_sub(block::fragment_bytes(count, 0));

    publish.split_fragments.is_empty() && body_bytes / count < publish.message_bytes_max as usize
}

/// Appends one fragment for each sequence of bodies with the same size, and returns their headers.
fn append_by_size(payloads: &mut BytesMut, bodies: &[Bytes]) -> Vec<FragmentHeader> {
    let mut headers: Vec<FragmentHeader> = Vec::new();

    for same_size in bodies.chunk_by(|a, b| a.len() == b.len()) {
        let start = payloads.len();
        block::append_fragment(payloads, same_size);
        headers.extend(payloads[start..].first_chunk());
    }

    headers
}
