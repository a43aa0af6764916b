//! Tests of the mapping between HTTP and stored messages.

use super::metadata::Metadata;
use super::{Outgoing, Received};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use prost::Message as _;
use quorate_amqp::codec::Value;
use quorate_machine::{KeyHash, MessageOptions};
use quorate_topology::PublishRules;
use quorate_types::message::amqp_properties;
use quorate_wire::v1;
use std::collections::BTreeMap;

fn http(headers: &[(&'static str, &'static str)]) -> HeaderMap {
    headers
        .iter()
        .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
        .collect()
}

fn outgoing(query: &str, headers: &[(&'static str, &'static str)], payload: &'static str) -> Outgoing {
    Outgoing::from_request("orders".parse().unwrap(), Some(query), &http(headers), payload.into()).unwrap()
}

fn options(message: &Outgoing) -> MessageOptions {
    message.encode(PublishRules::default()).unwrap().options
}

fn with_headers(headers: impl IntoIterator<Item = (String, String)>) -> Metadata {
    Metadata { properties: BTreeMap::new(), headers: headers.into_iter().collect() }
}

#[test]
fn request_is_stored_with_amqp_properties_and_without_its_credentials() {
    let headers = [
        ("content-type", "text/plain"),
        ("quorate-correlation-id", "7"),
        ("quorate-header-region", "eu"),
        ("authorization", "Basic c2VjcmV0"),
        ("cookie", "secret"),
    ];
    let stored = outgoing("key=k&ttl_ms=500", &headers, "a book").encode(PublishRules::default()).unwrap();

    let properties = amqp_properties(&stored.bytes).unwrap();
    assert_eq!(properties.content_type, Some(&b"text/plain"[..]));
    assert_eq!(properties.correlation_id, Some(&b"7"[..]));
    assert_eq!(properties.expiration, Some(&b"500"[..]));

    let entries =
        Vec::from_iter(properties.headers.unwrap().entries().map(|entry| (entry.name, entry.value)));
    assert_eq!(entries, [(&b"region"[..], Value::String(b"eu")), (&b"x-key"[..], Value::String(b"k"))]);
}

#[test]
fn replay_finds_the_options_of_the_publish() {
    let message = outgoing("key=k&ttl_ms=500&delay_ms=7&priority=3", &[("idempotency-key", "once")], "");
    let stored = message.encode(PublishRules::default()).unwrap();

    let view = quorate_wire::message_view(&stored.bytes).unwrap();
    assert_eq!(quorate_broker::publish_options(&stored.bytes, &view), stored.options);
    assert!(stored.options.tombstone && stored.options.message_id == KeyHash::of(b"once"));
}

#[test]
fn routing_key_that_is_not_utf8_is_refused() {
    let request =
        |query| Outgoing::from_request("orders".parse().unwrap(), Some(query), &http(&[]), Bytes::new());

    assert!(request("routing_key=caf%C3%A9").is_ok());
    assert!(request("routing_key=caf%E9").is_err());
}

#[test]
fn both_modes_of_a_cloud_event_have_the_same_id() {
    let binary = outgoing("", &[("ce-source", "/shop"), ("ce-id", "7")], "");
    let structured = outgoing(
        "",
        &[("content-type", "application/cloudevents+json; charset=utf-8")],
        r#"{"data": {"id": "other"}, "id": "7", "source": "/shop"}"#,
    );
    let of_other_source = outgoing("", &[("ce-source", "/bank"), ("ce-id", "7")], "");

    assert!(options(&binary).message_id.is_some());
    assert_eq!(options(&binary).message_id, options(&structured).message_id);
    assert_ne!(options(&binary).message_id, options(&of_other_source).message_id);
}

#[test]
fn publisher_cannot_set_the_headers_that_a_server_trusts() {
    let names = ["Host", "authorization", "content-length", "webhook-signature", "quorate-topic", "CE-Type"];
    let mut metadata = with_headers(names.map(|name| (name.to_owned(), "x".to_owned())));
    metadata.headers.insert("split".to_owned(), "a\r\nHost: b".to_owned());
    metadata.headers.insert("no name".to_owned(), "x".to_owned());

    let http = metadata.to_http(&[]);

    assert_eq!(http.len(), names.len());
    assert!(http.keys().all(|name| name == "ce-type" || name.as_str().starts_with("quorate-header-")));
}

#[test]
fn many_or_large_headers_do_not_displace_those_of_a_cloud_event() {
    for value_bytes in [1, 1_000] {
        let mut metadata =
            with_headers((0..1_000).map(|number| (format!("a{number}"), "x".repeat(value_bytes))));
        metadata.headers.insert("ce-id".to_owned(), "7".to_owned());

        let http = metadata.to_http(&[]);

        let bytes: usize = http.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum();
        assert!(bytes < 7 << 10 && http.len() < 100 && http.contains_key("ce-id"));
    }
}

#[test]
fn character_set_is_not_sent_as_a_content_coding() {
    for (encoding, header) in [("gzip", "content-encoding"), ("utf-8", "quorate-content-encoding")] {
        let sent = http(&[(header, encoding)]);
        assert_eq!(Metadata::from_http(&http(&[("content-encoding", encoding)])).to_http(&[]), sent);
        assert_eq!(Metadata::from_http(&sent).to_http(&[]), sent);
    }
}

#[test]
fn only_text_is_returned_as_text() {
    let json_of = |payload: &'static [u8]| {
        let stored = v1::Message { payload: Bytes::from_static(payload), ..v1::Message::default() };
        Received::decode(&stored.encode_to_vec().into()).unwrap().to_json("")
    };

    assert_eq!(json_of("ü\n".as_bytes())["payload"], "ü\n");
    assert_eq!(json_of(b"")["payload"], "");
    assert_eq!(json_of(b"\xff")["payload_base64"], "/w==");
    assert_eq!(json_of(b"\0")["payload_base64"], "AA==");
}
