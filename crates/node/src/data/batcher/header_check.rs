//! Compares the headers of mandatory publishes with the bindings, before the leader proposes them.
//!
//! The leader has applied every confirmed change of a binding. It only marks the publish, and the state machine refuses
//! it. So a retry of a publish that was stored earlier still gets its original receipt.

use crate::data::header_match::unmatched_messages;
use bytes::Bytes;
use quorate_machine::{PublishView, Publishes, PublishesBuilder, Shard};
use quorate_types::Rope;

/// Sets [`PublishView::unmatched`] in each mandatory publish. `fragments` has the messages of all publishes.
pub(super) fn mark_unmatched(shard: &Shard, publishes: &mut Publishes, fragments: &Rope) {
    let needs_check =
        |publish: &PublishView<'_>| publish.mandatory && shard.may_compare_headers(publish.topic);
    if !publishes.iter().any(|publish| needs_check(&publish)) {
        return;
    }

    let mut payloads = None;
    let mut marked = PublishesBuilder::default();
    let mut position = 0u32;

    for mut publish in publishes.iter() {
        if needs_check(&publish) {
            let payloads = payloads.get_or_insert_with(|| Bytes::from(fragments.parts().concat()));
            publish.unmatched = unmatched_messages(shard, &publish, payloads, position).first().copied();
        }

        marked.push(&publish);
        position = position.saturating_add(publish.fragment_bytes);
    }

    *publishes = marked.build();
}
