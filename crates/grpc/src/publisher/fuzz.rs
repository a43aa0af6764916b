//! Fuzz target for the requests of publishers: see docs/development/fuzzing.md.

use super::encode::encode;
use bytes::Bytes;
use prost::Message as _;
use quorate_broker::{Config, EncodedPublish, RequestLimits, check_forwarded};
use quorate_fuzz::{Source, run};
use quorate_machine::{Batch, Envelope, Origin, entry};
use quorate_types::{Millis, Reason, Refusal, SessionId};
use quorate_wire::v1;
use std::collections::BTreeMap;

fn messages(source: &mut Source<'_>) -> Vec<Bytes> {
    let message = |source: &mut Source<'_>| {
        let mut bytes = source.protobuf_message(|bytes| v1::Message::decode(bytes).is_ok());
        if source.one_in(8) {
            source.damage(&mut bytes);
        }
        Bytes::from(bytes)
    };
    (0..=source.below(4)).map(|_| message(source)).collect()
}

fn request(source: &mut Source<'_>) -> v1::PublishRequest {
    let more = |source: &mut Source<'_>| v1::TopicMessages {
        topic: source.text().into(),
        messages: messages(source),
        mandatory: source.boolean(),
    };
    let commit = source.protobuf_message(|bytes| v1::Commit::decode(bytes).is_ok());
    v1::PublishRequest {
        topic: source.text(),
        messages: messages(source),
        extra_topics: if source.boolean() {
            (0..source.below(4)).map(|_| more(source)).collect()
        } else {
            Vec::new()
        },
        commit: if source.one_in(4) { v1::Commit::decode(&commit[..]).ok() } else { None },
        mandatory: source.boolean(),
        ..Default::default()
    }
}

/// A request is either refused or encoded as an operation that every node accepts, when it is forwarded and when it is read from the
/// log.
#[test]
fn fuzz_publish() {
    let limits = RequestLimits::new(&Config::default());
    run!(|source, seen| {
        let request = request(source);
        let denied = [(source.below(4), Refusal::new(Reason::PermissionDenied, "no"))];
        let topics = if source.one_in(8) { denied.into() } else { BTreeMap::new() };
        let encoded = encode(&request, &limits, &topics);
        seen.count_damaged(encoded.is_ok());
        let Ok(EncodedPublish { op, payloads: fragment, .. }) = encoded else { return };
        seen.count_valid();
        let block = Bytes::from(fragment.parts().iter().flatten().copied().collect::<Vec<u8>>());
        let envelope =
            Envelope { origin: Origin::Session { session: SessionId::new(1), sequence: 1 }, op: op.into() };
        let forwarded = entry::decode_envelope(&entry::encode_envelope(&envelope));
        assert_eq!(forwarded.as_ref(), Ok(&envelope));
        assert_eq!(check_forwarded(&envelope, &block), Ok(()));
        let batch = Batch { timestamp: Millis::new(1), ops: vec![envelope], block };
        assert_eq!(entry::decode(entry::encode(&batch)), Ok(batch));
    });
}
