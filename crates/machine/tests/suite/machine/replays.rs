//! Tests that a replay pauses while its queue has enough ready messages, so that it needs bounded memory.

use crate::common::{self, Driver, VHOST, queue_name};
use crate::properties::backup::backup_and_restore;
use quorate_machine::{MessageOptions, Start, Verdict, VhostOp};
use quorate_topology::TopicConfig;
use quorate_types::{Limits, SessionId};

const RUNS_MAX: u32 = 10;
const MESSAGES: u64 = 200;
const MESSAGES_PER_SCAN: u64 = 4;

/// A queue that replays every second message of a topic, so that each of its messages is a run.
fn start_replay() -> (Driver, SessionId) {
    let mut driver = Driver::with_limits(VHOST, Limits { replay_runs_max: RUNS_MAX, ..Limits::default() });
    let session = driver.open_node_session(1, 1);

    let config = TopicConfig { retention_bytes: Some(u64::MAX), ..TopicConfig::default() };
    driver.run_ok(session, common::create_topic("t", config));
    publish_pairs(&mut driver, session, MESSAGES / 2);

    driver.run_ok(session, common::create_queue("s", common::without_backoff()));
    driver.run_ok(session, common::bind_from("t", "s", &["a"], Start::Offset(0)));
    (driver, session)
}

fn publish_pairs(driver: &mut Driver, session: SessionId, pairs: u64) {
    for _ in 0..pairs {
        driver.publish(session, "t", &[("a", 1), ("b", 1)]);
    }
}

/// Scans as the leader does, until no scan is pending.
fn scan(driver: &mut Driver) {
    while let Some(scan) = driver.state().scans(None, 1).pop() {
        let op = common::route_by_message(&scan, MESSAGES_PER_SCAN, |offset| {
            (if offset % 2 == 0 { "a" } else { "b" }, None, MessageOptions::default())
        });
        driver.run_leader(op).0.unwrap();
        driver.check();
    }
}

fn assert_paused(driver: &Driver) {
    let queue = driver.queue("s");

    assert_eq!(queue.stats.counters.ready, u64::from(RUNS_MAX));
    assert!(queue.backfills[0].is_paused);
    assert!(!driver.state().has_scan());
}

#[test]
fn replay_pauses_and_delivers_everything_in_order_as_a_consumer_settles() {
    let (mut driver, session) = start_replay();
    scan(&mut driver);
    assert_paused(&driver);

    // Messages that are published during the pause belong to the replay too.
    publish_pairs(&mut driver, session, MESSAGES / 2);
    driver.machine = driver.reloaded();
    assert_paused(&driver);

    let (consumer, _) = driver.attach(session, 1, "s", 1);
    while !driver.state().leases_of(consumer).is_empty() {
        driver.settle_part(consumer, 0, 0, Verdict::Ack);
        scan(&mut driver);
        assert!(driver.queue("s").stats.counters.ready < u64::from(RUNS_MAX) + MESSAGES_PER_SCAN);
    }

    let acked: Vec<u64> = driver
        .events
        .iter()
        .filter(|event| event.kind.attempt().number > 0)
        .map(|event| event.first.offset)
        .collect();
    assert_eq!(acked, (0..2 * MESSAGES).step_by(2).collect::<Vec<_>>());
    assert!(driver.queue("s").backfills.is_empty());
}

#[test]
fn seek_restarts_or_ends_a_paused_replay() {
    let (mut driver, session) = start_replay();
    let seek = |start| VhostOp::Seek { queue: queue_name("s"), to: start };
    scan(&mut driver);

    driver.run_ok(session, seek(Start::Offset(100)));
    scan(&mut driver);
    assert_paused(&driver);

    driver.run_ok(session, seek(Start::Latest));
    driver.check();
    assert!(driver.queue("s").backfills.is_empty());
}

#[test]
fn paused_replay_of_a_removed_binding_continues_after_a_restore() {
    let (mut driver, session) = start_replay();
    scan(&mut driver);

    let delete = VhostOp::DeleteTopic { topic: common::topic("t"), if_unused: false };
    driver.run_ok(session, delete);

    let (mut restored, _) = backup_and_restore(&driver, 50, 10_000);
    assert_paused(&restored);

    let session = restored.open_node_session(1, 2);
    restored.attach(session, 1, "s", 1_000);
    scan(&mut restored);

    let queue = restored.queue("s");
    assert_eq!(queue.stats.counters.leased, MESSAGES / 2);
    assert!(queue.backfills.is_empty());
}
