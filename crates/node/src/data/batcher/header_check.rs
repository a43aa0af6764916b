//! Compares the headers of mandatory publishes with the bindings, before the leader proposes them.
//!
//! The leader has applied every confirmed change of a binding. It only marks the publish, and the state machine refuses
//! it. So a retry of a publish that was stored earlier still gets its original receipt.

use bytes::Bytes;
use quorate_machine::{PublishView, Publishes, PublishesBuilder, Shard, block};
use quorate_types::{Rope, Selector};
use quorate_wire as wire;

/// The most comparisons of a message with a binding for one publish. No entry is applied during these 50 ms.
const COMPARISONS_MAX: usize = 500_000;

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
            publish.unmatched =
                shard.first_unmatched_message(&publish, COMPARISONS_MAX, |number, selector| {
                    let payloads = payloads.get_or_insert_with(|| Bytes::from(fragments.parts().concat()));
                    let bodies = block::bodies(payloads, position, number, 1).unwrap_or_default();

                    bodies.iter().all(|message| matches(message, selector))
                });
        }

        marked.push(&publish);
        position = position.saturating_add(publish.fragment_bytes);
    }

    *publishes = marked.build();
}

fn matches(message: &Bytes, selector: &Selector) -> bool {
    wire::message_view(message).is_ok_and(|view| selector.matches(view.subject, wire::headers(message)))
}
