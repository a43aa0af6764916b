//! Tests of the decisions of a migration, and of its client against hostile servers. `cargo xtask check migrate` runs a whole one.

use super::address::{AmqpAddress, ApiAddress};
use super::api::Api;
use super::definitions::{Definitions, Selection};
use super::delivery_limits::{Layer, missing_overrides, needs_lifting};
use super::host::{Step, choose_linked, link_name};
use super::plan::Plan;
use super::record::ImportRecord;
use super::snapshot::{Snapshot, SourceQueue};
use super::treatment::{Circumstances, Obstacle, Treatment};
use super::{NAME_PREFIX, fingerprint};
use crate::output::failure::Failure;
use quorate_client::v1;
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const LIFTED: u64 = 1_000_000_000;

/// A classic queue with one message, unless `fields` say otherwise.
fn queue(fields: Json) -> SourceQueue {
    let mut all = json!({ "name": "q", "type": "classic", "messages": 1, "effective_policy_definition": [] });
    all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());

    SourceQueue::new(all)
}

fn treatment(fields: Json, is_forced: bool, is_finishing: bool) -> Treatment {
    let destination = v1::Queue { policies: vec!["all".into()], ..Default::default() };
    Treatment::of(&queue(fields), Circumstances { destination: Some(&destination), is_forced, is_finishing })
}

#[test]
fn link_uses_the_host_and_the_login_of_the_api() {
    let (api, login) = ApiAddress::parse("https://o%40s:p%2F%25@[::1]:15671/mq/api/").unwrap();
    let overview = json!({ "listeners": [
        { "protocol": "amqp", "port": 5672 },
        { "protocol": "amqp/ssl", "port": 5671, "ip_address": "203.0.113.9" },
    ] });

    assert_eq!((api.bare_host(), api.port, api.prefix.as_str()), ("::1", 15671, "/mq"));
    let amqp = AmqpAddress::discover(&api, &overview, &login).unwrap();
    assert_eq!(amqp.uri("/"), "amqps://o%40s:p%2F%25@[::1]:5671/%2F");
    assert_eq!(amqp.public(), "amqps://[::1]:5671");

    let amqp = AmqpAddress::parse("amqps://mq?cacertfile=ca.pem", &login).unwrap();
    assert_eq!(amqp.uri("shop"), "amqps://o%40s:p%2F%25@mq/shop?cacertfile=ca.pem");
}

#[test]
fn api_with_tls_never_leads_to_a_link_without_tls() {
    let (api, login) = ApiAddress::parse("https://admin@mq").unwrap();
    let overview = json!({ "listeners": [{ "protocol": "amqp", "port": 5672 }] });

    assert!(AmqpAddress::discover(&api, &overview, &login).is_err());
}

#[test]
fn invalid_url_is_refused_without_its_password() {
    for url in [
        "amqp://a:hunter2@mq",
        "http://a:hunter2@m q",
        "a:hunter2@mq",
        "http://:hunter2@mq",
        "http://a:hunter2@",
    ] {
        let Err(failure) = ApiAddress::parse(url) else { panic!("{url} was accepted") };

        assert!(!failure.to_string().contains("hunter2"), "{failure}");
    }
}

#[test]
fn queue_is_drained_only_by_finish() {
    assert_eq!(treatment(json!({}), false, false), Treatment::OnDemand);
    assert_eq!(treatment(json!({}), false, true), Treatment::Drain);
    assert_eq!(treatment(json!({ "messages": null }), false, true), Treatment::AwaitStatistics);
}

#[test]
fn delay_queue_is_drained_only_by_force() {
    let delay = json!({
        "arguments": { "x-dead-letter-exchange": "" },
        "effective_policy_definition": { "message-ttl": 5000 },
    });

    assert_eq!(treatment(delay.clone(), false, true), Treatment::AwaitExpiry);
    assert_eq!(treatment(delay, true, true), Treatment::Drain);
}

#[test]
fn queue_that_expires_leaves_its_messages_to_the_consumers_on_rabbitmq() {
    assert_eq!(treatment(json!({ "arguments": { "x-expires": 60_000 } }), false, false), Treatment::OnDemand);
}

#[test]
fn queue_gets_no_link_while_another_policy_applies_in_quorate() {
    assert_eq!(treatment(json!({ "policy": "orders" }), false, true), Treatment::AwaitPolicy);
    assert_eq!(treatment(json!({ "policy": "orders" }), true, true), Treatment::Drain);
    assert_eq!(treatment(json!({ "policy": "all" }), false, true), Treatment::Drain);
}

#[test]
fn force_overcomes_only_a_delivery_limit() {
    let limited = json!({
        "type": "quorum",
        "arguments": { "x-delivery-limit": 3 },
        "effective_policy_definition": { "delivery-limit": LIFTED },
    });
    assert_eq!(treatment(limited.clone(), false, true), Treatment::Leave(Obstacle::DeliveryLimit));
    assert_eq!(treatment(limited, true, true), Treatment::Drain);

    for (fields, obstacle) in [
        (json!({ "type": "stream" }), Obstacle::Stream),
        (json!({ "auto_delete": true }), Obstacle::Temporary),
        (json!({ "exclusive": true }), Obstacle::Temporary),
        (json!({ "name": "amq.gen-1" }), Obstacle::ServerNamed),
    ] {
        assert_eq!(treatment(fields, true, true), Treatment::Leave(obstacle));
    }
}

#[test]
fn quorum_queue_gets_no_link_while_any_limit_applies() {
    let quorum = |argument: Json, policy: Json| {
        json!({
            "type": "quorum",
            "arguments": { "x-delivery-limit": argument },
            "effective_policy_definition": { "delivery-limit": policy },
        })
    };

    // As in RabbitMQ 4.2, a policy's limit applies although the argument is -1.
    for (argument, policy) in [(Json::Null, Json::Null), (Json::Null, json!(5)), (json!(-1), json!(5))] {
        assert_eq!(treatment(quorum(argument, policy), false, true), Treatment::LiftLimit);
    }
    for (argument, policy) in [
        (Json::Null, json!(-1)),
        (Json::Null, json!(LIFTED)),
        (json!(-1), Json::Null),
        (json!(3), Json::Null),
    ] {
        assert!(!needs_lifting(&queue(quorum(argument, policy))));
    }
}

#[test]
fn override_keeps_the_other_keys_and_matches_only_its_queues() {
    let policies = [
        json!({ "name": "jobs", "priority": 3, "definition": { "delivery-limit": 5, "max-length": 10 } }),
        json!({ "name": "other", "priority": 7, "definition": { "expires": 1 } }),
    ];
    let queues =
        [queue(json!({ "name": "a.b", "policy": "jobs" })), queue(json!({ "name": "c|d", "policy": "" }))];

    let overrides = missing_overrides(Layer::User, &policies, &[&queues[0], &queues[1]]);

    let mut found: Vec<_> =
        overrides.values().map(|policy| json!([policy["pattern"], policy["definition"]])).collect();
    found.sort_by_key(Json::to_string);
    let expected = json!([
        [r"^(a\.b)$", { "delivery-limit": LIFTED, "max-length": 10 }],
        [r"^(c\|d)$", { "delivery-limit": LIFTED }],
    ]);
    assert_eq!(json!(found), expected);
    assert!(overrides.values().all(|policy| policy["priority"] == 8));
}

#[test]
fn override_is_created_once_while_the_statistics_lag() {
    let mut policies = vec![json!({ "name": "cap", "definition": { "delivery-limit": 1 } })];
    let lagging = queue(json!({ "operator_policy": "cap" }));

    let (name, mut policy) = missing_overrides(Layer::Operator, &policies, &[&lagging]).pop_first().unwrap();
    policy["name"] = name.as_str().into();
    policies.push(policy);

    let current = queue(json!({ "operator_policy": name }));
    let outdated = queue(json!({ "operator_policy": "deleted" }));
    for queue in [&lagging, &current, &outdated, &queue(json!({}))] {
        assert!(missing_overrides(Layer::Operator, &policies, &[queue]).is_empty(), "{queue:?}");
    }
}

#[test]
fn queues_with_work_take_the_links_of_idle_ones() {
    let link = v1::Link::default();
    let queues = [("idle", 0), ("linked", 0), ("full", 9), ("left", 9)]
        .map(|(name, messages)| queue(json!({ "name": name, "messages": messages })));
    let step = |index: usize, treatment, link| Step {
        queue: &queues[index],
        destination: None,
        treatment,
        link,
        error: None,
    };
    let steps = [
        step(0, Treatment::Drain, None),
        step(1, Treatment::AwaitStatistics, Some(&link)),
        step(2, Treatment::Drain, None),
        step(3, Treatment::Leave(Obstacle::DeliveryLimit), Some(&link)),
    ];

    let names =
        |max| choose_linked(&steps, max).iter().map(|step| step.queue.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(9), ["full", "linked", "idle"]);
    assert_eq!(names(1), ["full"]);

    let polled = [step(1, Treatment::OnDemand, Some(&link)), step(2, Treatment::OnDemand, None)];
    assert_eq!(choose_linked(&polled, 1)[0].queue.name, "full");
}

#[test]
fn long_queue_names_have_short_and_distinct_link_names() {
    let names = ["a", "b"].map(|end| link_name(&("é".repeat(127) + end)));

    assert!(names[0] != names[1] && names[0].len() < 255);
}

#[test]
fn links_are_not_applications_and_an_unknown_length_is_not_empty() {
    let connection =
        |name: &str| json!({ "vhost": "v", "user": "u", "client_properties": { "connection_name": name } });
    let connections = [connection(&link_name("q")), connection("app"), connection("app")];
    let is_empty = |queue, delayed: u64| {
        Snapshot::new(vec![queue], &[json!({ "vhost": "v", "messages_delayed": delayed })], &[])
            .take("v")
            .is_empty()
    };

    let host = Snapshot::new(Vec::new(), &[], &connections).take("v");
    assert_eq!((host.link_connections, host.applications.into_values().collect()), (1, vec![2]));

    assert!(is_empty(json!({ "vhost": "v", "type": "stream", "messages": 5 }), 0));
    assert!(!is_empty(json!({ "vhost": "v", "messages": 0 }), 1));
    assert!(!is_empty(json!({ "vhost": "v" }), 0));
}

#[test]
fn import_has_only_the_lasting_objects_of_the_selected_virtual_hosts() {
    let definitions = Definitions(json!({
        "vhosts": [{ "name": "a" }, { "name": "b" }],
        "users": [{ "name": "admin" }, { "name": "app" }, { "name": "stranger" }],
        "permissions": [{ "vhost": "a", "user": "admin" }, { "vhost": "a", "user": "app" }, { "vhost": "b", "user": "stranger" }],
        "policies": [{ "vhost": "a", "name": "own" }, { "vhost": "a", "name": "quorate-migrate-1" }],
        "parameters": [{ "vhost": "a", "name": "quorate-migrate-2" }, { "vhost": "b", "name": "shovel" }],
        "queues": [{ "vhost": "a", "name": "q" }, { "vhost": "a", "name": "t", "auto_delete": true }, { "vhost": "b", "name": "r" }],
        "bindings": [
            { "vhost": "a", "destination": "t", "destination_type": "queue" },
            { "vhost": "a", "destination": "t", "destination_type": "exchange" },
        ],
    }));

    let file = definitions.select(&Selection {
        virtual_hosts: ["a"].into(),
        has_all_users: false,
        own_user: "admin",
    });

    let fields = |list: &str, field: &str| -> Json {
        file[list].as_array().unwrap().iter().map(|item| item[field].clone()).collect()
    };
    let names = ["vhosts", "users", "policies", "parameters", "queues"].map(|list| fields(list, "name"));
    assert_eq!(json!(names), json!([["a"], ["app"], ["own"], [], ["q"]]));
    assert_eq!(fields("permissions", "user"), json!(["app"]));
    assert_eq!(fields("bindings", "destination_type"), json!(["exchange"]));
}

#[test]
fn record_of_a_rehearsal_hides_no_object_from_another_cluster() {
    let name = format!("{NAME_PREFIX}{}-{}", fingerprint("rehearsal"), fingerprint("shop"));
    let definitions =
        Definitions(json!({ "global_parameters": [{ "name": name, "value": fingerprint("orders") }] }));

    for only in [Some("shop"), None] {
        assert!(ImportRecord::read(&definitions, "rehearsal", only).contains("orders"));
        assert!(!ImportRecord::read(&definitions, "rehearsal", only).contains("invoices"));
        assert!(!ImportRecord::read(&definitions, "production", only).contains("orders"));
    }
}

/// Requests a list from a server that writes `head`, and then `filler` again and again. Without one, it stays silent.
async fn failure_of(head: &'static str, filler: Vec<u8>, timeout: Duration) -> Failure {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, login) =
        ApiAddress::parse(&format!("http://u:hunter2@{}", listener.local_addr().unwrap())).unwrap();

    let server = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);

        socket.write_all(head.as_bytes()).await.unwrap();
        while !filler.is_empty() && socket.write_all(&filler).await.is_ok() {}
        std::future::pending::<()>().await;
    });

    let failure = Api::new(address, None, &login, timeout).list("queues").await.unwrap_err();
    server.abort();
    assert!(!failure.to_string().contains("hunter2"), "{failure}");
    failure
}

#[tokio::test]
async fn hostile_server_causes_an_error() {
    for (head, filler, expected) in [
        ("HTTP/1.1 200 OK\r\n\r\n", vec![b'['; 1 << 20], "larger than 64 MiB"),
        ("HTTP/1.1 200 OK\r\nx: ", vec![b'x'; 1 << 16], "too large"),
        ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n\"hunter2\"", Vec::new(), "not a list"),
        ("HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\nhunter2", Vec::new(), "invalid JSON"),
        ("HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n", Vec::new(), "302"),
        ("HTTP/1.1 401 No\r\ncontent-length: 7\r\n\r\nhunter2", Vec::new(), "check the password"),
    ] {
        let failure = failure_of(head, filler, Duration::from_secs(60)).await;

        assert!(failure.to_string().contains(expected), "{head:?}: {failure}");
    }
}

#[tokio::test]
async fn slow_server_is_tried_again() {
    for head in ["", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n["] {
        let failure = failure_of(head, Vec::new(), Duration::from_millis(200)).await;

        assert!(matches!(failure, Failure::SourceUnavailable(_)), "{failure}");
    }
}

#[test]
fn plan_warns_of_existing_users_and_counted_nacks() {
    let has_free_nacks = |version| Definitions(json!({ "rabbit_version": version })).has_free_nacks();
    assert_eq!(
        ["3.13.7", "4.2.9", "4.3.0", "5.0.0", ""].map(has_free_nacks),
        [false, false, true, true, false]
    );

    let queues = [
        json!({ "vhost": "/", "name": "jobs", "type": "quorum" }),
        json!({ "vhost": "/", "name": "retries", "type": "quorum", "arguments": { "x-delayed-retry-type": "all" } }),
        json!({ "vhost": "/", "name": "old", "type": "classic" }),
    ];
    let mut plan = Plan::default();
    plan.warn_of_counted_nacks("/", &Snapshot::new(queues.into(), &[], &[]).take("/"));
    plan.warn_of_existing_users(
        &json!({ "users": [{ "name": "new" }], "permissions": [{ "user": "new" }, { "user": "ann" }] }),
    );

    assert!(plan.warnings[0].contains("limit of jobs in /"), "{plan:?}");
    assert!(plan.warnings[1].ends_with("from RabbitMQ: ann"), "{plan:?}");
}
