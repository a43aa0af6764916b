//! Tests that a virtual host's stats agree with its views, and list no more topics than requested.

use crate::common::{Driver, bind, create_queue, topic};
use quorate_machine::{TopicStats, VhostOp};
use quorate_topology::{BacklogLimit, QueueConfig};

fn setup() -> Driver {
    let (mut driver, session) = Driver::vhost();
    for name in ["z", "m", "a"] {
        driver.create_topic(session, name);
    }
    let limit = BacklogLimit { bytes_max: Some(1 << 20), ..BacklogLimit::default() };
    let config = QueueConfig { backlog: limit, ..QueueConfig::default() };
    driver.run_ok(session, create_queue("weighs", config));
    driver.run_ok(session, bind("z", "weighs", "a"));
    driver.subscribe(session, "plain", "z", "#");
    driver.run_ok(session, bind("m", "plain", "#"));
    driver.publish(session, "z", &[("a", 3), ("b", 2)]);
    driver.time += 100;
    driver.publish(session, "m", &[("a", 1)]);
    driver.attach(session, 1, "plain", 4);
    driver.run_ok(session, VhostOp::DeleteTopic { topic: topic("a"), if_unused: false });
    driver
}

#[test]
fn stats_agree_with_views() {
    let driver = setup();
    let stats = driver.state().stats(10);
    assert_eq!((stats.topics_total, stats.queues_total), (2, 2));
    let topic_stats = |name: &str| {
        let view = driver.topic_view(name);
        TopicStats {
            name: topic(name),
            published: view.next_offset,
            messages: view.messages,
            bytes: view.bytes,
            unrouted: view.unrouted,
            compacted: None,
            message_ids: 0,
        }
    };
    // Topics are listed in order of creation.
    assert_eq!(stats.topics, [topic_stats("z"), topic_stats("m")]);
    assert_eq!(stats.topics[0].published, 5);
    let queues: Vec<_> = driver.state().all_queue_stats().collect();
    assert_eq!(queues, ["weighs", "plain"].map(|name| driver.queue(name).stats));
    assert_eq!((stats.unsettled, stats.consumers, stats.violations), (9, 1, 0));
    assert!(queues[0].backlog_bytes.is_some_and(|bytes| bytes > 0));
    assert_eq!(stats.live_blocks, driver.state().stats(0).live_blocks);
}

#[test]
fn truncated_stats_still_have_complete_totals() {
    let driver = setup();
    let stats = driver.state().stats(1);
    assert_eq!((stats.topics.len(), stats.topics_total), (1, 2));
    assert_eq!(stats.queues_total, 2);
    assert_eq!((stats.topics[0].name.as_str(), stats.unsettled), ("z", 9));
}
