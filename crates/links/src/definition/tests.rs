//! Tests of the definitions of shovels, their URIs and their redaction.

use super::shovel::{DeleteAfter, Shovel};
use super::uri::AmqpUri;
use super::{Fields, keeps_own_queues, redact_json};
use quorate_machine::LinkKind;
use quorate_types::Refusal;
use serde_json::{Value as Json, json};

/// Parses a minimal shovel with these keys added. `null` removes a key.
fn parse(changes: &Json) -> Result<Shovel, Refusal> {
    let mut json =
        json!({ "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b" });
    json.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());

    Shovel::parse(Fields::new(&json)?)
}

#[test]
fn old_keys_and_exports_of_rabbitmq_are_accepted() {
    let shovel = parse(&json!({
        "src-uri": ["amqps://u:p@one/v?heartbeat=3", "amqps://u:p@two/v"],
        "src-protocol": "amqp091",
        "src-queue-args": [],
        "ack-mode": "no-ack",
        "prefetch-count": 7,
        "delete-after": "queue-length",
        "add-forward-headers": true,
        "publish-properties": { "delivery_mode": 2, "app_id": "x" },
        "reconnect-delay": 0,
    }))
    .unwrap();

    assert_eq!(shovel.source.prefetch, Some(7));
    assert_eq!(shovel.delete_after, DeleteAfter::QueueLength);
    assert!(shovel.destination.adds_forward_headers && !shovel.is_atomic());
    assert_eq!(shovel.summary().source, "queue a at amqps://one:5671");
    assert_eq!(shovel.summary().endpoints.len(), 2);
}

#[test]
fn invalid_definition_is_refused_with_its_key_and_without_its_password() {
    for (changes, expected) in [
        (json!({ "src-protocol": "amqp10" }), "AMQP 1.0"),
        (json!({ "src-uri": null }), "src-uri is missing"),
        (json!({ "src-uri": "amqp://u:sesame/1@host" }), "percent-encoding"),
        (json!({ "src-uri": "amqp://u:sesame" }), "percent-encoding"),
        (json!({ "src-uri": "u:sesame@host" }), "amqp://"),
        (json!({ "dest-uri": "amqp://u:secret:..%2Fsesame@host" }), "without a path"),
        (json!({ "dest-uri": "amqps://host?cacertfile=/etc/sesame" }), "without a path"),
        (json!({ "src-exchange": "x" }), "exactly one"),
        (json!({ "dest-exchange": "x" }), "only one"),
        (json!({ "src-consumer-args": { "x-stream-offset": "first" } }), "stream"),
        (json!({ "src-prefetch-count": -1 }), "src-prefetch-count"),
        (json!({ "src-delete-after": "soon" }), "src-delete-after"),
        (json!({ "src-on-demand": true, "dest-uri": "amqp://host" }), "local dest-queue"),
        (json!({ "dest-publish-properties": { "priority": 256 } }), "priority"),
        (json!({ "dest-publish-properties": { "expiration": "soon" } }), "invalid expiration"),
        (json!({ "dest-queue-args": { "x-queue-type": "heap" } }), "dest-queue-args"),
        (json!({ "dest-queue-args": { "x-queue-type": "stream", "x-max-age": "old" } }), "x-max-age"),
        (json!({ "src-queue-args": { "x-max-length": "ten" } }), "src-queue-args"),
        (json!({ "amqp://u:sesame@host": 1 }), "unknown key"),
    ] {
        let message = parse(&changes).err().unwrap().message;
        assert!(message.contains(expected) && !message.contains("sesame"), "{changes}: {message}");
    }
}

#[test]
fn shovel_that_would_feed_its_own_source_forever_is_refused() {
    for (changes, is_refused) in [
        (json!({ "dest-queue": null }), true),
        (json!({ "dest-queue": null, "src-queue": null, "src-exchange": "x" }), true),
        (json!({ "dest-queue": null, "src-queue": null, "src-exchange": "x", "dest-exchange": "x" }), true),
        (json!({ "dest-queue": null, "src-queue": null, "src-exchange": "x", "dest-exchange": "y" }), false),
        (json!({ "dest-queue": null, "dest-exchange-key": "other" }), false),
        (json!({ "dest-queue": null, "dest-uri": "amqp:///other" }), false),
        (json!({ "dest-queue": null, "src-delete-after": "queue-length" }), false),
    ] {
        assert_eq!(parse(&changes).is_err(), is_refused, "{changes}");
    }
}

#[test]
fn uri_has_the_defaults_of_rabbitmq() {
    assert!(AmqpUri::parse("amqp://", "/").unwrap() == AmqpUri::local("/"));
    assert!(AmqpUri::parse("amqp://anna@/a%2Fb", "/").unwrap() == AmqpUri::local("a/b"));

    let uri = AmqpUri::parse("amqp://an%40na:p:w@[::1]:7/%2f", "/").unwrap();
    assert_eq!((uri.to_string().as_str(), uri.virtual_host.as_str()), ("amqp://[::1]:7", "/"));
    let remote = uri.remote.unwrap();
    assert_eq!((remote.user.as_str(), remote.password.as_str()), ("an@na", "p:w"));

    let remote = AmqpUri::parse("amqp://host", "/").unwrap().remote.unwrap();
    assert_eq!(
        (remote.user.as_str(), remote.password.as_str(), remote.endpoint.port),
        ("guest", "guest", 5672)
    );
}

#[test]
fn redacted_definition_shows_only_scheme_host_port_and_virtual_host() {
    let mut json = json!({
        "src-uri": ["amqp://u:sesame@one:1/v?password=sesame", "amqp://u:sesame/1@two"],
        "dest-uri": "https://host/sesame",
        "dest-secret": ["sesame"],
        "dest-add-forward-headers": true,
    });
    redact_json(&mut json);

    let expected = json!({
        "src-uri": ["amqp://one:1/v#(hidden)", "amqp://#(hidden)"],
        "dest-uri": "https://host#(hidden)",
        "dest-secret": "(hidden)",
        "dest-add-forward-headers": true,
    });
    assert_eq!(json, expected);
}

#[test]
fn own_queue_is_kept_by_an_exchange_in_the_same_virtual_host() {
    let shovel = |uri: Json, key: &str, name: &str| json!({ "src-uri": uri, key: name, "dest-uri": "amqp://", "dest-queue": "to" });
    let old = shovel(json!("amqp://u:old@one/v"), "src-exchange", "a");

    for (new, is_kept) in [
        (shovel(json!(["amqp://two/v", "amqp://u:new@one/v"]), "src-exchange", "b"), true),
        (shovel(json!("amqp://one/v"), "src-queue", "a"), false),
        (shovel(json!("amqp://one/w"), "src-exchange", "a"), false),
        (shovel(json!("amqp://two/v"), "src-exchange", "a"), false),
        (shovel(json!("amqp:///v"), "src-exchange", "a"), false),
    ] {
        assert_eq!(keeps_own_queues(LinkKind::Shovel, &old, &new), is_kept, "{new}");
    }
    assert!(keeps_own_queues(LinkKind::Shovel, &shovel(json!("amqp://"), "src-queue", "a"), &old));
}

#[test]
fn own_queue_cannot_get_other_arguments() {
    let upstream = |expires: u64, delay: u64| json!({ "uri": "amqp://one", "expires": expires, "reconnect-delay": delay });
    assert!(keeps_own_queues(LinkKind::FederationUpstream, &upstream(4_000, 1), &upstream(4_000, 5)));
    assert!(!keeps_own_queues(LinkKind::FederationUpstream, &upstream(4_000, 1), &upstream(9_000, 1)));

    let old =
        json!({ "src-uri": "amqp://one", "src-exchange": "a", "dest-uri": "amqp://", "dest-queue": "to" });
    let mut limited = old.clone();
    limited["src-queue-args"] = json!({ "x-max-length": 5 });
    assert!(!keeps_own_queues(LinkKind::Shovel, &old, &limited));
}
