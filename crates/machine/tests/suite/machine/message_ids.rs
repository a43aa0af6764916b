//! Tests of deduplication by message id: a topic remembers a bounded number of ids, and expires them in bounded steps.

use crate::common::{self, Driver, SHARD, create_topic, publish_with, topic};
use quorate_machine::{KeyHash, MessageOptions, Op, Reply, ShardOp};
use quorate_topology::TopicConfig;
use quorate_types::{Limits, Reason, SessionId};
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
    let mut driver = Driver::with_limits(SHARD, Limits { message_ids_max: 3, ..Limits::default() });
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
    let mut driver = Driver::with_limits(SHARD, Limits { transitions_max: 10, ..Limits::default() });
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
    // Removing the window or deleting the topic invalidates all ids at once, even those that are not yet removed.
    driver.run_ok(session, common::configure_topic(topic("t"), TopicConfig::default()));
    driver.run_ok(session, common::configure_topic(topic("t"), config_with_window(1_000_000)));
    assert!(remembered(&driver) > 10);
    assert!(is_new(&publish(&mut driver, session, 95)));
    driver.run_ok(session, ShardOp::DeleteTopic { topic: topic("t"), if_unused: false });
    driver.run_ok(session, create_topic("t", config_with_window(1_000_000)));
    assert!(is_new(&publish(&mut driver, session, 95)));
    driver.advance(0);
    driver.check();
    assert_eq!(remembered(&driver), 1);
}
