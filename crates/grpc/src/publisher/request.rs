//! Accessors for a publish request as the client sent it, before validation.

use bytes::Bytes;
use quorate_wire::v1;

/// The messages of a request to one topic: the topic, the messages, and whether they are mandatory.
pub(super) type TopicPublish<'a> = (&'a [u8], &'a [Bytes], bool);

/// The publishes of a request in order, one for each topic that it names. A request always has a first one, which may be empty.
pub(super) fn publishes(request: &v1::PublishRequest) -> impl Iterator<Item = TopicPublish<'_>> + Clone {
    let first = (request.topic.as_bytes(), &request.messages[..], request.mandatory);
    let more = request.extra_topics.iter().map(|more| (&more.topic[..], &more.messages[..], more.mandatory));
    std::iter::once(first).chain(more)
}

pub(super) fn all_messages(request: &v1::PublishRequest) -> impl Iterator<Item = &Bytes> {
    publishes(request).flat_map(|(_, messages, _)| messages)
}

/// Whether a request has messages or names a topic. A commit that only settles does neither.
pub(super) fn has_publishes(request: &v1::PublishRequest) -> bool {
    !request.topic.is_empty() || !request.messages.is_empty() || !request.extra_topics.is_empty()
}

/// Number of settlements in the request's commit, over all queues.
pub(super) fn settlement_count(request: &v1::PublishRequest) -> usize {
    let settles = request.commit.iter().flat_map(|commit| &commit.settles);
    settles.map(|settle| settle.settlements.len()).sum()
}

/// Total length of the failure texts in the request's commit.
pub(super) fn failure_bytes(request: &v1::PublishRequest) -> usize {
    let settles = request.commit.iter().flat_map(|commit| &commit.settles);

    settles.flat_map(|settle| &settle.settlements).map(|settlement| settlement.failure.len()).sum()
}
