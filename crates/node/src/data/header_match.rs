//! Compares the headers of published messages with the bindings of a shard, to find messages that reach no subscription.

use crate::data::amqp_properties::{append_headers, subject_list};
use bytes::Bytes;
use quorate_machine::{PublishView, Shard, block};
use quorate_wire as wire;

/// The most comparisons of a message with a binding for one publish. No entry is applied during these 50 ms.
const COMPARISONS_MAX: usize = 500_000;

/// A message in the form in which bindings see it.
struct ComparedMessage {
    number: u32,
    subjects: String,
    encoded: Bytes,
}

/// The numbers of the messages whose headers match none of the bindings that their subject matches. `position` is the start
/// of the publish's fragment in `payloads`.
pub(crate) fn unmatched_messages(
    shard: &Shard,
    publish: &PublishView<'_>,
    payloads: &Bytes,
    position: u32,
) -> Vec<u32> {
    let mut current: Option<ComparedMessage> = None;

    shard.unmatched_messages(publish, COMPARISONS_MAX, |number, selector| {
        if current.as_ref().is_none_or(|message| message.number != number) {
            current = read(payloads, position, number);
        }

        current
            .as_ref()
            .is_none_or(|message| selector.matches(&message.subjects, wire::headers(&message.encoded)))
    })
}

fn read(payloads: &Bytes, position: u32, number: u32) -> Option<ComparedMessage> {
    let mut encoded = block::bodies(payloads, position, number, 1).ok()?.pop()?;
    let subjects = subject_list(&wire::message_view(&encoded).ok()?).into_owned();
    append_headers(&mut encoded);

    Some(ComparedMessage { number, subjects, encoded })
}
