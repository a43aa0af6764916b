//! Sets up forwarding between topics, and a queue that selects messages by header. Both are created before
//! anything is published to the first topic, `t0`.
//!
//! ```text
//! t0 ── # ──────► p0 ── a.# ──► m0 ──► queue m
//!  │              └─ else ────► e0 ──► queue e
//!  └─ a.b, b.a ───────────────► m0
//! ```
//! The routing key `a.b` reaches `m0` by two paths and must be stored there only once.

use super::admin::{DEFAULT_LEASE, retry_until_ok, topic_config};
use super::{Shared, now};
use quorate_client::{Client, Headers, Settings, Start};

/// The marker header, which half of the messages have.
pub(super) const MARKER_HEADER: (&str, &str) = ("mark", "x");

const MATCHED: (&str, &[&str]) = ("m0", &["a", "a.b", "b.a"]);
const UNMATCHED: (&str, &[&str]) = ("e0", &["b.a", "b.c.d", "c"]);
const INTERMEDIATE: &str = "p0";

/// Creates the topics, bindings and queues in the diagram. Safe to repeat after a crash of this host.
pub(super) async fn set_up_forwarding(shared: &Shared, client: &Client, first: &str) {
    for (topic, _) in [MATCHED, UNMATCHED] {
        retry_until_ok(async || client.create_topic(topic, topic_config()).await).await;
    }
    let intermediate = topic_config().alternate_exchange(UNMATCHED.0);
    retry_until_ok(async || client.create_topic(INTERMEDIATE, intermediate.clone()).await).await;
    let bindings = [
        (first, INTERMEDIATE, "#"),
        (first, MATCHED.0, "a.b"),
        (first, MATCHED.0, "b.a"),
        (INTERMEDIATE, MATCHED.0, "a.#"),
    ];
    for (from, to, filter) in bindings {
        retry_until_ok(async || client.bind_topic(from, to, filter).await).await;
    }
    for ((topic, routing_keys), name) in [(MATCHED, "m"), (UNMATCHED, "e")] {
        let settings = Settings::new();
        let bound = [(topic, "#")];
        retry_until_ok(async || client.create_queue(name, settings.clone(), &bound).await).await;
        let known = shared.queues.borrow().iter().any(|(_, known)| known == name);
        if known {
            continue;
        }
        let mut oracle = shared.oracle.borrow_mut();
        let number = oracle.history.add_topic(topic);
        oracle.history.forwarding.insert(number, (first.to_owned(), routing_keys));
        let number = oracle.history.add_queue(name, vec![(number, "#".to_owned())]);
        if let Some(queue) = oracle.history.queues.get_mut(&number) {
            (queue.bound_at, queue.consumer_timeout) = (Some(now()), DEFAULT_LEASE);
        }
        shared.queues.borrow_mut().push((number, name.to_owned()));
    }
}

/// Creates a queue for the first topic's messages that have the marker header or the routing key `c`.
pub(super) async fn set_up_header_binding(shared: &Shared, client: &Client, first: &str) {
    let (name, other) = ("h", ("other", "y"));
    retry_until_ok(async || client.create_queue(name, Settings::new(), &[]).await).await;
    let wanted = Headers::any([other, MARKER_HEADER]);
    retry_until_ok(async || client.bind_headers(first, name, ("#", &wanted), Start::Latest).await).await;
    retry_until_ok(async || client.bind(first, name, "c").await).await;
    let known = shared.queues.borrow().iter().any(|(_, known)| known == name);
    if known {
        return;
    }
    let mut oracle = shared.oracle.borrow_mut();
    // The first topic is registered right after this function, so it gets the next number.
    let number = oracle.history.topics.len() as u64;
    let number = oracle.history.add_queue(name, vec![(number, "c".to_owned())]);
    if let Some(queue) = oracle.history.queues.get_mut(&number) {
        (queue.bound_at, queue.consumer_timeout) = (Some(now()), DEFAULT_LEASE);
        queue.selects_marked = true;
    }
    shared.queues.borrow_mut().push((number, name.to_owned()));
}
