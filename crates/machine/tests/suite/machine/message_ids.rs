//! Tests of deduplication by message id: a topic remembers a bounded number of ids, and expires them in bounded steps.

use crate::common::{self, Driver, VHOST, create_topic, publish_with, topic};
use quorate_machine::{KeyHash, MessageOptions, Op, Reply, VhostOp};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{Limits, Reason, SessionId};
use std::collections::BTreeSet;
use std::time::Duration;

fn config_with_window(window_ms: u64) -> TopicConfig {
    // The id of a discarded message is not remembered, so the topic needs retention.
    let retention_bytes = Some(u64::MAX);
    let message_id_window = Some(Duration::from_millis(window_ms));
    TopicConfig { message_id_window, retention_bytes, ..TopicConfig::default() }
}

fn publish(driver: &mut Driver, session: SessionId, id: u64) -> Reply {
    let message_id = KeyHash::of(&id.to_le_bytes());
    let (publish, fragment) =
        publish_with("t", &[("a", 1, MessageOptions { message_id, ..MessageOptions::default() })]);
    let step = driver.step(session, publish);
    let reply = driver.run_step(&common::Step { fragment, ..step }).0;
    driver.check();
    reply
}

fn is_new(reply: &Reply) -> bool {
    common::appended(reply).duplicate_of.is_none()
}

#[test]
fn publish_beyond_the_id_limit_is_refused() {
    let mut driver = Driver::with_limits(VHOST, Limits { message_ids_max: 3, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.run_ok(session, create_topic("t", config_with_window(1_000)));
    for id in 0..3 {
        assert!(is_new(&publish(&mut driver, session, id)));
        driver.time += 100;
    }
    let reply = publish(&mut driver, session, 3);
    assert_eq!(common::reason(&reply), Some(Reason::LimitReached));
    assert_eq!(driver.topic_view("t").next_offset, 3);
    assert!(!is_new(&publish(&mut driver, session, 0)));
    // A commit with two new ids is refused when there is room for only one.
    driver.time += 700;
    let part = |id: u64| {
        let message_id = KeyHash::of(&id.to_le_bytes());
        publish_with("t", &[("a", 1, MessageOptions { message_id, ..MessageOptions::default() })])
    };
    for (ids, refused) in [(vec![5, 6], true), (vec![5, 5, 1], false)] {
        let (op, fragment) = common::commit(Vec::new(), ids.into_iter().map(part));
        let step = driver.step(session, op);
        let reply = driver.run_step(&common::Step { fragment, ..step }).0;
        assert_eq!(common::reason(&reply), refused.then_some(Reason::LimitReached), "{reply:?}");
        driver.check();
    }
    assert_eq!(driver.topic_view("t").next_offset, 4);
}

#[test]
fn expired_ids_never_match_and_are_removed_in_bounded_steps() {
    let mut driver = Driver::with_limits(VHOST, Limits { transitions_max: 10, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.run_ok(session, create_topic("t", config_with_window(1_000)));
    for id in 0..100 {
        assert!(is_new(&publish(&mut driver, session, id)));
    }
    let remembered = |driver: &Driver| driver.topic_view("t").message_ids;
    driver.time += 1_000;
    drop(driver.run_leader(Op::Tick));
    driver.check();
    assert_eq!(remembered(&driver), 90);
    assert!(is_new(&publish(&mut driver, session, 95)), "an expired id must not match before its removal");
    assert_eq!(remembered(&driver), 89, "adding an id removes two expired ids");
    let reloaded = driver.reloaded();
    assert_eq!((reloaded.image(), reloaded.next_due()), (driver.machine.image(), driver.machine.next_due()));
    // Removing the window or deleting the topic invalidates all ids at once, even ids that are not yet removed.
    driver.run_ok(session, common::configure_topic(topic("t"), TopicConfig::default()));
    driver.run_ok(session, common::configure_topic(topic("t"), config_with_window(1_000_000)));
    assert!(remembered(&driver) > 10);
    assert!(is_new(&publish(&mut driver, session, 95)));
    driver.run_ok(session, VhostOp::DeleteTopic { topic: topic("t"), if_unused: false });
    driver.run_ok(session, create_topic("t", config_with_window(1_000_000)));
    assert!(is_new(&publish(&mut driver, session, 95)));
    driver.advance(0);
    driver.check();
    assert_eq!(remembered(&driver), 1);
}

/// The topic `t` forwards everything to a topic with a window, whose queue `q` receives only the routing key `bound`.
fn forwarding_to_a_window() -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost();
    let window = TopicConfig { retention_bytes: None, ..config_with_window(1_000) };

    driver.run_ok(session, create_topic("t", TopicConfig::default()));
    driver.run_ok(session, create_topic("once", window));
    driver.run_ok(session, common::create_queue("q", QueueConfig::default()));
    driver.run_ok(session, common::bind("once", "q", "bound"));
    driver.run_ok(
        session,
        VhostOp::BindTopic { from: topic("t"), to: topic("once"), selectors: vec![common::selector("#")] },
    );

    (driver, session)
}

fn with_id_header(id: &str) -> MessageOptions {
    MessageOptions { message_id: KeyHash::of(id.as_bytes()), is_id_from_header: true, ..Default::default() }
}

#[test]
fn discarded_message_makes_no_other_message_of_its_commit_a_duplicate() {
    let kinds = [("bound", "a"), ("bound", "b"), ("unbound", "a"), ("unbound", "b")];

    // Every sequence of three messages, with every division into two publishes or one.
    for number in 0..kinds.len().pow(3) {
        let messages = [number % 4, number / 4 % 4, number / 16].map(|index| kinds[index]);
        let runs = messages.map(|(routing_key, id)| (routing_key, 1, with_id_header(id)));
        let wanted = BTreeSet::from_iter(messages.iter().filter(|(routing_key, _)| *routing_key == "bound"));

        for split in 0..3 {
            let (mut driver, session) = forwarding_to_a_window();
            let parts = [&runs[..split], &runs[split..]].into_iter().filter(|part| !part.is_empty());
            let (op, fragment) = common::commit(Vec::new(), parts.map(|part| publish_with("t", part)));

            let step = driver.step(session, op);
            let refusal = common::reason(&driver.run_step(&common::Step { fragment, ..step }).0);
            let routed = driver.queue("q").stats.counters.routed;

            if refusal.is_none() {
                assert_eq!(routed, wanted.len() as u64, "{messages:?}, split at {split}");
                continue;
            }

            let repeats_unbound_id = |part: &[(&str, &str)]| {
                (0..part.len()).any(|index| {
                    let (routing_key, id) = part[index];
                    routing_key == "unbound" && part[index + 1..].iter().any(|(_, later)| *later == id)
                })
            };
            assert_eq!((refusal, routed), (Some(Reason::InvalidArgument), 0));
            assert!(repeats_unbound_id(&messages[..split]) || repeats_unbound_id(&messages[split..]));
        }
    }
}

#[test]
fn commit_stores_an_id_once_whichever_topics_it_passes() {
    let options = with_id_header("a");

    for topics in [["t", "once"], ["once", "t"], ["t", "t"], ["once", "once"]] {
        for first_key in ["bound", "unbound"] {
            let (mut driver, session) = forwarding_to_a_window();
            let parts = topics.into_iter().zip([first_key, "bound"]);
            let publishes = parts.map(|(name, routing_key)| publish_with(name, &[(routing_key, 1, options)]));
            let (op, fragment) = common::commit(Vec::new(), publishes);

            let step = driver.step(session, op);
            driver.run_step(&common::Step { fragment, ..step }).0.unwrap();
            assert_eq!(driver.queue("q").stats.counters.routed, 1, "{topics:?}, first to {first_key}");
        }
    }
}

#[test]
fn window_remembers_an_id_only_if_a_queue_behind_it_has_the_message() {
    let options = with_id_header("a");
    let attempts =
        ["unbound", "far", "bound"].map(|routing_key| publish_with("t", &[(routing_key, 1, options)]));

    for is_commit in [false, true] {
        let (mut driver, session) = forwarding_to_a_window();
        driver.run_ok(session, create_topic("behind", TopicConfig::default()));
        for (from, to) in [("once", "behind"), ("behind", "once")] {
            let selectors = vec![common::selector("#")];
            driver.run_ok(session, VhostOp::BindTopic { from: topic(from), to: topic(to), selectors });
        }
        for (source, queue, filter) in [("t", "audit", "#"), ("behind", "far", "far")] {
            driver.run_ok(session, common::create_queue(queue, QueueConfig::default()));
            driver.run_ok(session, common::bind(source, queue, filter));
        }

        let parts = attempts.clone().into_iter();
        let (op, fragment) =
            if is_commit { common::commit(Vec::new(), parts) } else { common::publish_each(parts) };
        let step = driver.step(session, op);
        driver.run_step(&common::Step { fragment, ..step }).0.unwrap();

        assert_eq!(["audit", "far", "q"].map(|name| driver.queue(name).stats.counters.routed), [3, 1, 0]);
    }
}
