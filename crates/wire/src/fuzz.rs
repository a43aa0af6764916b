//! Fuzz targets for this crate's decoders: see docs/development/fuzzing.md. The targets for certificates are in `tls`.

use crate::decode_limits::RepeatedFields;
use crate::status::{error_of, refusal_of, refusal_of_error, status_of};
use crate::vectored_body::Message as _;
use crate::{MessageView, add_headers, forward_error, headers, parse, raw_messages, refusal_of_forward, v1};
use bytes::Bytes;
use prost::Message as _;
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_types::{Parts, Reason, Refusal};

fn header(source: &mut Source<'_>) -> v1::Header {
    v1::Header { name: source.text(), value: source.bytes(9).into() }
}

fn message(source: &mut Source<'_>) -> v1::Message {
    v1::Message {
        routing_key: source.text(),
        key: source.bytes(9).into(),
        headers: (0..source.below(3)).map(|_| header(source)).collect(),
        payload: source.bytes(30).into(),
        message_id: source.text(),
        ttl_ms: source.number(),
        deliver_at_ms: source.number(),
        delay_ms: source.number(),
        priority: source.byte().into(),
        amqp_properties: source.bytes(9).into(),
        mqtt: source.bytes(9).into(),
    }
}

/// If a node accepts a message, a standard protobuf decoder accepts it too and reads the same values.
#[test]
fn fuzz_message() {
    run!(|source, stats| {
        let mut bytes = message(source).encode_to_vec();
        assert!(MessageView::parse(&bytes).is_ok());
        stats.count_valid();
        source.damage(&mut bytes);
        let (view, peak) = peak_bytes(|| MessageView::parse(&bytes));
        assert_eq!(peak, 0, "parsing a view must not allocate");
        stats.count_damaged(view.is_ok());
        headers(&bytes).for_each(drop);
        let Ok(view) = view else { return };
        let decoded = v1::Message::decode(&bytes[..]).unwrap();
        let from_view = (view.routing_key, view.key, view.payload, view.message_id, view.header_count);
        let from_decoder = (
            &*decoded.routing_key,
            &decoded.key[..],
            &decoded.payload[..],
            &*decoded.message_id,
            decoded.headers.len(),
        );
        assert_eq!(from_view, from_decoder);
        assert_eq!(view.amqp_properties, decoded.amqp_properties);
        let numbers = (view.ttl_ms, view.deliver_at_ms, view.delay_ms);
        assert_eq!(numbers, (decoded.ttl_ms, decoded.deliver_at_ms, decoded.delay_ms));
        // The decoder keeps only the low 32 bits. The node refuses a priority that is that high.
        assert_eq!(view.priority & u64::from(u32::MAX), u64::from(decoded.priority));
        let actual: Vec<(String, Bytes)> =
            headers(&bytes).map(|(name, value)| (name.to_owned(), Bytes::copy_from_slice(value))).collect();
        let expected: Vec<(String, Bytes)> =
            decoded.headers.iter().map(|h| (h.name.clone(), h.value.clone())).collect();
        assert_eq!(actual, expected);
        let added = add_headers(&bytes, vec![header(source)]);
        assert_eq!(MessageView::parse(&added).unwrap().header_count, view.header_count + 1);
    });
}

/// A decoded request has no more elements than [`RepeatedFields`] counted in its bytes, and survives a round trip.
#[test]
fn fuzz_publish_request() {
    run!(|source, stats| {
        let messages = |source: &mut Source<'_>| {
            (0..source.below(3)).map(|_| message(source).encode_to_vec().into()).collect()
        };
        let more = |source: &mut Source<'_>| raw_messages::TopicMessages {
            topic: source.text().into(),
            messages: messages(source),
            mandatory: source.boolean(),
        };
        let request = raw_messages::PublishRequest {
            vhost: source.text(),
            session: source.number(),
            sequence: source.number(),
            topic: source.text(),
            messages: messages(source),
            extra_topics: (0..source.below(3)).map(|_| more(source)).collect(),
            commit: None,
            mandatory: source.boolean(),
        };
        stats.count_valid();
        let mut bytes = request.encode_to_vec();
        source.damage(&mut bytes);
        let read = raw_messages::PublishRequest::decode(&bytes[..]);
        stats.count_damaged(read.is_ok());
        let Ok(read) = read else { return };
        if let Ok(counted) = RepeatedFields::of::<raw_messages::PublishRequest>().unwrap().count(&bytes) {
            let topics = read.extra_topics.iter().map(|more| 1 + more.messages.len());
            assert!(counted >= read.messages.len() + topics.sum::<usize>());
        }
        let mut parts = Parts::default();
        read.append(&mut parts);
        let again = parts.concat();
        assert_eq!(again, read.encode_to_vec());
        assert_eq!(raw_messages::PublishRequest::decode(again), Ok(read));
    });
}

/// Every error from another process converts to a refusal, even if its reason code is corrupt.
#[test]
fn fuzz_refusal() {
    run!(|source, stats| {
        let reason = *source.choose(Reason::ALL).unwrap();
        let refusal = Refusal::new(reason, source.text());
        assert_eq!(refusal_of(&status_of(&refusal)), refusal);
        stats.count_valid();
        let mut code = reason.code().as_bytes().to_vec();
        source.damage(&mut code);
        let mut error = error_of(&refusal);
        error.reason = String::from_utf8_lossy(&code).into_owned();
        let read = refusal_of_error(&error);
        // An unknown reason is classified by the `retryable` flag.
        if Reason::from_code(&error.reason).is_none() {
            assert_eq!(read.is_retryable(), error.retryable);
        }
        stats.count_damaged(read.reason == reason);
        let mut forwarded = forward_error(&refusal);
        forwarded.reason = error.reason;
        let _ = refusal_of_forward(&forwarded);
    });
}

/// Every string in a request either parses or is refused with `INVALID_ARGUMENT`.
#[test]
fn fuzz_texts() {
    run!(|source, stats| {
        let mut bytes = source.text().into_bytes();
        stats.count_valid();
        source.damage(&mut bytes);
        let text = &*String::from_utf8_lossy(&bytes);
        let topic = parse::topic_of_bytes(&bytes);
        assert!(topic.as_ref().is_ok_and(|topic| topic.as_bytes() == bytes) || topic.is_err());
        stats.count_damaged(topic.is_ok());
        let all = [
            parse::vhost(text).map(drop),
            parse::queue(text).map(drop),
            parse::producer(text).map(drop),
            parse::filter(text, i32::from(source.byte() % 5)).map(drop),
            parse::routing_key(text).map(drop),
            parse::message_view(&bytes).map(drop),
        ];
        assert!(all.iter().flat_map(|read| read.as_ref().err()).all(|r| r.reason == Reason::InvalidArgument));
    });
}
