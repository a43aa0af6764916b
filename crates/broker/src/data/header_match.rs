//! Compares the headers of published messages with the bindings of a shard, to find messages that reach no subscription.

use crate::data::amqp_properties::{append_headers, subject_list};
use bytes::Bytes;
use quorate_machine::{MessageOptions, PublishView, RunView, Runs, Shard, block};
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

    shard.unmatched_messages(publish.topic, publish.runs, COMPARISONS_MAX, |number, selector| {
        if current.as_ref().is_none_or(|message| message.number != number) {
            current = read(payloads, position, number);
        }

        current
            .as_ref()
            .is_none_or(|message| selector.matches(&message.subjects, wire::headers(&message.encoded)))
    })
}

/// The runs of a publish, in which the messages for an alternate topic are [marked](MessageOptions::is_unmatched).
pub(crate) fn marked_runs<'a>(
    shard: &Shard,
    publish: &PublishView<'a>,
    payloads: &Bytes,
    position: u32,
) -> Vec<RunView<'a>> {
    if !shard.alternate_may_depend_on_headers(publish.topic) {
        return publish.runs.collect();
    }

    let unmatched = unmatched_messages(shard, publish, payloads, position);
    let messages = publish.runs.flat_map(|run| std::iter::repeat_n(run, run.count as usize));

    let mut runs: Vec<RunView<'a>> = Vec::new();
    for (number, RunView { subject, mut options, .. }) in (0..).zip(messages) {
        options.is_unmatched |= unmatched.binary_search(&number).is_ok();

        match runs.last_mut() {
            Some(last) if last.subject == subject && last.options == options => last.count += 1,
            _ => runs.push(RunView { subject, count: 1, options }),
        }
    }

    runs
}

/// Whether a stored message that is appended to `topic` must be [marked](MessageOptions::is_unmatched).
pub(crate) fn is_unmatched(shard: &Shard, topic: &str, subjects: &str, mut message: Bytes) -> bool {
    append_headers(&mut message);
    let runs = [RunView { subject: subjects, count: 1, options: MessageOptions::default() }];

    let unmatched = shard.unmatched_messages(topic, Runs::Listed(&runs), COMPARISONS_MAX, |_, selector| {
        selector.matches(subjects, wire::headers(&message))
    });
    !unmatched.is_empty()
}

fn read(payloads: &Bytes, position: u32, number: u32) -> Option<ComparedMessage> {
    let mut encoded = block::bodies(payloads, position, number, 1).ok()?.pop()?;
    let subjects = subject_list(&wire::message_view(&encoded).ok()?).into_owned();
    append_headers(&mut encoded);

    Some(ComparedMessage { number, subjects, encoded })
}
