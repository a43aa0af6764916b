//! Hand-written protobuf types that contain user messages as raw, still encoded bytes.
//!
//! Protobuf encodes a nested message and a byte string in the same way, as a length-delimited field. These types can
//! therefore replace the generated `quorate.v1` types of the same names without changing the wire format. Otherwise a
//! node would spend most of its time decoding each message and encoding it again, once for the disk and once for every
//! delivery.

use crate::limits::ELEMENTS_MAX;
use crate::vectored_body;
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, bool, encode_key, encode_varint, message, string, uint64};
use quorate_types::{Parts, Refusal};

/// `quorate.v1.PublishRequest`. See `proto/` for the full description of its fields.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PublishRequest {
    /// Name of the virtual host. Empty means `/`.
    #[prost(string, tag = "1")]
    pub vhost: String,
    /// Session ID from `OpenSession`, or 0 for no session.
    #[prost(uint64, tag = "2")]
    pub session: u64,
    /// Sequence number of the request in the session.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// Topic to which `messages` are published.
    #[prost(string, tag = "4")]
    pub topic: String,
    /// Encoded [`crate::v1::Message`]s, not yet validated: see [`crate::MessageView::parse`].
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub messages: Vec<Bytes>,
    /// Messages for additional topics.
    #[prost(message, repeated, tag = "6")]
    pub extra_topics: Vec<TopicMessages>,
    /// Settlements that are applied atomically with the publish.
    #[prost(message, optional, tag = "7")]
    pub commit: Option<crate::v1::Commit>,
    /// Refuse `messages` if one of them matches no queue.
    #[prost(bool, tag = "10")]
    pub mandatory: bool,
}

/// `quorate.v1.TopicMessages`. A publisher that alternates between topics sends one of these per message, so the topic
/// name is kept as raw bytes too.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TopicMessages {
    /// Name of the topic, not yet checked to be UTF-8.
    #[prost(bytes = "bytes", tag = "1")]
    pub topic: Bytes,
    /// Encoded [`crate::v1::Message`]s.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub messages: Vec<Bytes>,
    /// Refuse `messages` if one of them matches no queue.
    #[prost(bool, tag = "5")]
    pub mandatory: bool,
}

/// `quorate.v1.Run`: consecutive messages of one topic. See `proto/` for the full description of its fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Run {
    /// Topic of the messages.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Offset of the first message. The other offsets follow without gaps.
    #[prost(uint64, tag = "2")]
    pub first_offset: u64,
    /// Time at which the leader stored the messages, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub timestamp_ms: u64,
    /// Encoded [`crate::v1::Message`]s.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub messages: Vec<Bytes>,
}

/// The routing and session fields of a [`PublishRequest`]. Decoding a request as this type skips its messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PublishHead {
    /// See [`PublishRequest::vhost`].
    #[prost(string, tag = "1")]
    pub vhost: String,
    /// See [`PublishRequest::session`].
    #[prost(uint64, tag = "2")]
    pub session: u64,
    /// See [`PublishRequest::sequence`].
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// See [`PublishRequest::topic`].
    #[prost(string, tag = "4")]
    pub topic: String,
}

impl PublishRequest {
    /// Returns an encoded substitute for a request that has too many elements to decode. The substitute has the same
    /// session and sequence number, and [`ELEMENTS_MAX`] empty topics, which exceeds the limit on messages per publish.
    /// The node refuses it like any other oversized publish. That uses up the sequence number, so the session can
    /// continue with the next one.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the request is malformed.
    pub(crate) fn oversized_substitute(encoded: &[u8]) -> Result<Vec<u8>, Refusal> {
        let malformed = |_| Refusal::invalid("the publish is malformed");
        let mut request = PublishHead::decode(encoded).map_err(malformed)?.encode_to_vec();
        message::encode_repeated(6, &vec![TopicMessages::default(); ELEMENTS_MAX], &mut request);
        Ok(request)
    }
}

impl vectored_body::Message for PublishRequest {
    fn append(&self, parts: &mut Parts) {
        let Self { vhost, session, sequence, topic, messages, extra_topics, commit, mandatory } = self;
        let inline = parts.inline();
        if !vhost.is_empty() {
            string::encode(1, vhost, inline);
        }
        if *session != 0 {
            uint64::encode(2, session, inline);
        }
        if *sequence != 0 {
            uint64::encode(3, sequence, inline);
        }
        if !topic.is_empty() {
            string::encode(4, topic, inline);
        }
        messages.iter().for_each(|message| append_bytes(5, message, parts));
        for extra in extra_topics {
            encode_key(6, WireType::LengthDelimited, parts.inline());
            encode_varint(extra.encoded_len() as u64, parts.inline());
            let TopicMessages { topic, messages, mandatory } = extra;
            if !topic.is_empty() {
                append_bytes(1, topic, parts);
            }
            messages.iter().for_each(|message| append_bytes(2, message, parts));
            if *mandatory {
                bool::encode(5, mandatory, parts.inline());
            }
        }
        if let Some(commit) = commit {
            message::encode(7, commit, parts.inline());
        }
        if *mandatory {
            bool::encode(10, mandatory, parts.inline());
        }
    }
}

fn append_bytes(field: u32, bytes: &Bytes, parts: &mut Parts) {
    vectored_body::append_bytes(field, std::slice::from_ref(bytes), parts);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Commit, CommitSettle, Settlement};
    use crate::vectored_body::Message as _;
    use proptest::prelude::*;

    fn messages() -> impl Strategy<Value = Vec<Bytes>> {
        let bytes = prop_oneof![0_usize..9, 100_usize..300, 16_000_usize..17_000];
        proptest::collection::vec(bytes.prop_map(|size| Bytes::from(vec![7; size])), 0..5)
    }

    proptest! {
        #[test]
        fn vectored_encoding_matches_prost(
            (vhost, session, sequence, topic) in (".{0,3}", 0_u64..3, 0_u64..3, ".{0,3}"),
            messages in messages(),
            more in proptest::collection::vec((".{0,3}", messages(), any::<bool>()), 0..4),
            commit in proptest::option::of((".{0,3}", 0_u64..9)),
            mandatory in any::<bool>(),
        ) {
            let more = more.into_iter().map(|(topic, messages, mandatory)| {
                TopicMessages { topic: topic.into(), messages, mandatory }
            });
            let extra_topics = more.collect();
            let commit = commit.map(|(queue, first)| Commit {
                settles: vec![CommitSettle {
                    queue,
                    identity: Bytes::from_static(b"identity"),
                    epoch: first,
                    settlements: vec![Settlement { first, last: 2 * first, ..Default::default() }],
                }],
                must_store: mandatory,
            });
            let request =
                PublishRequest { vhost, session, sequence, topic, messages, extra_topics, commit, mandatory };
            let mut parts = Parts::default();
            request.append(&mut parts);
            prop_assert_eq!(parts.concat(), request.encode_to_vec());
        }
    }
}
