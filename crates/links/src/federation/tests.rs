//! Tests of the derived plans. `tests/python/suites/amqp/management/test_federation.py` runs the links.

use super::objects::{FederatedObject, Target};
use super::plans::{LINKS_MAX, plans};
use super::{summarize_set, summarize_upstream};
use crate::definition::Definition;
use crate::plan::Plan;
use quorate_machine::{Link, LinkKey, LinkKind, LinkPause};
use quorate_topology::Upstreams;
use quorate_types::{QueueName, TopicName};
use serde_json::{Value as Json, json};

fn row(name: &str, definition: Json) -> Link {
    let kind =
        if definition.is_array() { LinkKind::FederationUpstreamSet } else { LinkKind::FederationUpstream };
    let key = LinkKey::new(kind, name);

    Link::new(key, [7; 16], None, definition.to_string())
}

fn queue(name: &str, upstreams: Upstreams) -> FederatedObject {
    FederatedObject {
        target: Target::Queue(QueueName::parse(name).unwrap(), Default::default()),
        upstreams,
        chosen_by: None,
    }
}

fn names(plans: &[Plan]) -> Vec<&str> {
    plans.iter().map(|plan| plan.key.name.as_str()).collect()
}

#[test]
fn policy_selects_one_upstream_a_set_or_all() {
    let members = json!([{ "upstream": "us", "queue": "x" }, { "upstream": "us" }, { "upstream": "us" }, { "upstream": "gone" }]);
    let rows = [
        &row("us", json!({ "uri": "amqp://us" })),
        &row("eu", json!({ "uri": "amqp://eu", "queue": "renamed" })),
        &row("set", members),
    ];

    for (upstreams, expected) in [
        (Upstreams::One("us".into()), &["queue q from us/q"][..]),
        (Upstreams::All, &["queue q from eu/renamed", "queue q from us/q"]),
        (Upstreams::Set("set".into()), &["queue q from us/x", "queue q from us/q"]),
        (Upstreams::One("set".into()), &[]),
    ] {
        assert_eq!(names(&plans(&[queue("q", upstreams)], &rows, "/", |_| false)), expected);
    }
}

#[test]
fn member_of_a_set_replaces_keys_and_is_paused_with_its_set() {
    let upstream =
        row("us", json!({ "uri": "amqp://u:sesame@us", "prefetch-count": 5, "trust-user-id": true }));
    let set = Link {
        pause: LinkPause::Requested,
        ..row("set", json!([{ "upstream": "us", "prefetch-count": 9 }]))
    };

    let plan =
        plans(&[queue("q", Upstreams::Set("set".into()))], &[&upstream, &set], "/", |_| false).remove(0);

    let Ok(Definition::Shovel(shovel)) = &plan.definition else { panic!("a queue has a shovel") };
    assert_eq!(shovel.source.prefetch, Some(9));
    assert!(plan.is_paused && shovel.source.on_demand && !shovel.destination.clears_user_id);
    assert_eq!(plan.labels["uri"], "amqp://us");
}

#[test]
fn link_keeps_its_identity_when_its_upstream_changes_or_becomes_unreadable() {
    let target = Target::Exchange(TopicName::parse(&"x".repeat(255)).unwrap(), Default::default());
    let objects = [FederatedObject { target, upstreams: Upstreams::All, chosen_by: None }];
    let [first, changed, unreadable] = [
        json!({ "uri": "amqp://a" }),
        json!({ "uri": "amqp://b", "expires": 5 }),
        json!({ "uri": "amqp://a", "new": 1 }),
    ]
    .map(|definition| plans(&objects, &[&row("us", definition)], "/", |_| false).remove(0));

    assert!(first.id == changed.id && first.id == unreadable.id && unreadable.definition.is_err());
    let Ok(Definition::FederatedExchange(link)) = &first.definition else {
        panic!("an exchange has its own kind of link")
    };
    assert!(format!("{} lock", link.queue).len() <= 255);
}

#[test]
fn running_links_stay_if_there_are_too_many() {
    let objects: Vec<_> = (0..10_000).map(|number| queue(&number.to_string(), Upstreams::All)).collect();
    let last = "queue 9999 from us/9999";

    let plans = plans(&objects, &[&row("us", json!({ "uri": "amqp://us" }))], "/", |key| key.name == last);

    assert_eq!(plans.iter().filter(|plan| plan.definition.is_ok()).count(), LINKS_MAX);
    assert_eq!(plans.len(), LINKS_MAX + 1);
    assert!(names(&plans).contains(&last));
}

#[test]
fn invalid_definitions_are_refused_with_their_key() {
    for (key, value) in [
        ("max-hops", json!(2)),
        ("queue-type", json!("stream")),
        ("expires", json!(0)),
        ("exchange", json!(1)),
        ("ack-mode", json!("never")),
        ("resource-cleanup-mode", json!("always")),
        ("uri", json!("http://us")),
        ("misspelt", json!(1)),
    ] {
        let mut upstream = json!({ "uri": "amqp://us" });
        upstream[key] = value.clone();

        assert!(summarize_upstream(&upstream).unwrap_err().message.contains(key), "{key}");
        assert!(
            summarize_set(&json!([{ "upstream": "us", key: value }])).unwrap_err().message.contains(key),
            "{key}"
        );
    }
}
