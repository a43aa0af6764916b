//! Compares the headers of messages with the bindings before the leader proposes them, if a publish is mandatory or may go to
//! an alternate topic.
//!
//! The leader has applied every confirmed change of a binding. It only marks the publish, and the state machine refuses
//! it. So a retry of a publish that was stored earlier still gets its original receipt.

use crate::data::header_match::{marked_runs, unmatched_messages};
use bytes::Bytes;
use quorate_machine::{PublishView, Publishes, PublishesBuilder, Runs, Shard};
use quorate_types::Rope;

/// Marks the messages whose headers match no binding. `fragments` has the messages of all publishes.
pub(super) fn mark_unmatched(shard: &Shard, publishes: &mut Publishes, fragments: &Rope) {
    let needs_check = |publish: &PublishView<'_>| {
        (publish.mandatory && shard.may_compare_headers(publish.topic))
            || shard.alternate_may_depend_on_headers(publish.topic)
    };
    if !publishes.iter().any(|publish| needs_check(&publish)) {
        return;
    }

    let mut payloads = None;
    let mut marked = PublishesBuilder::default();
    let mut position = 0u32;

    for publish in publishes.iter() {
        if needs_check(&publish) {
            let payloads = payloads.get_or_insert_with(|| Bytes::from(fragments.parts().concat()));
            let runs = marked_runs(shard, &publish, payloads, position);

            let mut publish = PublishView { runs: Runs::Listed(&runs), ..publish };
            if publish.mandatory {
                publish.unmatched = unmatched_messages(shard, &publish, payloads, position).first().copied();
            }
            marked.push(&publish);
        } else {
            marked.push(&publish);
        }
        position = position.saturating_add(publish.fragment_bytes);
    }

    *publishes = marked.build();
}
