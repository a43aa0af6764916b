//! Accessors for a publish request as the client sent it, before validation.

use crate::observe::traces::{Kind, Spans, Traces};
use bytes::Bytes;
use quorate_wire::v1;

/// A summary of a request for the steps of a publish, which remains available after the request is freed.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestInfo {
    pub(super) session: u64,
    pub(super) sequence: u64,
    /// See [`has_publishes`].
    pub(super) has_publishes: bool,
    /// Whether the request is a commit that settles messages.
    pub(super) has_settlements: bool,
    /// Number of messages to all topics.
    pub(super) messages: u64,
    /// Encoded size of these messages.
    pub(super) message_bytes: u64,
}

impl RequestInfo {
    pub(super) fn of(request: &v1::PublishRequest) -> Self {
        let sum = |(count, bytes), message: &Bytes| (count + 1, bytes + message.len() as u64);
        let (messages, message_bytes) = all_messages(request).fold((0, 0), sum);
        let v1::PublishRequest { session, sequence, .. } = *request;
        Self {
            session,
            sequence,
            has_publishes: has_publishes(request),
            has_settlements: settlement_count(request) > 0,
            messages,
            message_bytes,
        }
    }
}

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

/// Number of settlements in the request's commit, over all subscriptions.
pub(super) fn settlement_count(request: &v1::PublishRequest) -> usize {
    let settles = request.commit.iter().flat_map(|commit| &commit.settles);
    settles.map(|settle| settle.settlements.len()).sum()
}

/// Total length of the failure texts in the request's commit.
pub(super) fn failure_bytes(request: &v1::PublishRequest) -> usize {
    let settles = request.commit.iter().flat_map(|commit| &commit.settles);

    settles.flat_map(|settle| &settle.settlements).map(|settlement| settlement.failure.len()).sum()
}

/// Starts a span for each message of a request that is traced.
pub(super) fn start_spans(traces: &Traces, request: &v1::PublishRequest) -> Spans {
    traces.begin_for_messages(Kind::Publish, all_messages(request), |span| {
        // The first topic is used for messages to further topics too. The publisher's own span has their actual topic.
        span.set_str("messaging.destination.name", &request.topic);
        span.set_str("quorate.namespace", &request.namespace);
    })
}
