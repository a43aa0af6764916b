//! Fuzz targets for the requests of the HTTP API: see docs/development/fuzzing.md.

use crate::lease::Lease;
use crate::message::Received;
use crate::settle::SettleRequest;
use quorate_fuzz::{Source, run};
use quorate_topology::PublishRules;
use serde_json::json;

fn lease(source: &mut Source<'_>) -> Lease {
    Lease { token: [source.byte(); 16], position: source.number(), attempt: source.byte().into() }
}

#[test]
fn fuzz_http_lease() {
    run!(|source, seen| {
        let lease = lease(source);
        assert_eq!(Lease::decode(&lease.to_string()), Some(lease));
        seen.count_valid();

        let mut text = lease.to_string().into_bytes();
        source.damage(&mut text);
        seen.count_damaged(Lease::decode(&String::from_utf8_lossy(&text)).is_some());
    });
}

#[test]
fn fuzz_http_settle() {
    run!(|source, seen| {
        let key = source.text();
        let payload = source.text();
        let message = json!({
            "topic": "orders",
            "key": key,
            "payload": payload,
            "headers": { "ce-id": source.text(), "ce-source": source.text() },
            "properties": { "content_type": source.choose(&["application/cloudevents+json", "text/plain"]) },
        });
        let body =
            json!({ "nack": [lease(source).to_string()], "failure": source.text(), "publish": [message] });
        let mut body = body.to_string().into_bytes();

        let request = SettleRequest::decode(&body).unwrap();
        let stored = request.messages[0].encode(PublishRules::default()).unwrap();
        let received = Received::decode(&stored.bytes).unwrap();
        assert_eq!(received.key, key);
        assert_eq!(received.payload, payload);
        seen.count_valid();

        source.damage(&mut body);
        let damaged = SettleRequest::decode(&body);
        seen.count_damaged(damaged.is_ok());

        for message in damaged.map(|request| request.messages).unwrap_or_default() {
            if let Ok(stored) = message.encode(PublishRules::default()) {
                drop(Received::decode(&stored.bytes).unwrap().http_headers());
            }
        }
    });
}
