//! Tests of a key-ordered queue whose backlog is longer than its key window.

use crate::common::{self, Driver, VHOST};
use crate::properties::backup::backup_and_restore;
use quorate_machine::{KeyHash, MessageOptions, Verdict};
use quorate_topology::{QueueConfig, QueueKind};
use quorate_types::{ConsumerId, Limits, SessionId};

fn key_ordered_with_window(runs: u32) -> (Driver, SessionId) {
    let mut driver = Driver::with_limits(
        VHOST,
        Limits { key_window_runs_max: runs, page_records_max: 4, ..Limits::default() },
    );
    let session = driver.open_node_session(1, 1);
    let config = QueueConfig { kind: QueueKind::KeyOrdered, ..common::without_backoff() };

    driver.create_topic(session, "t");
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, common::bind("t", "s", "#"));
    (driver, session)
}

/// Publishes one message for each letter, which is its key.
fn publish(driver: &mut Driver, session: SessionId, keys: &str, delay_ms: u64) {
    let options = |key| MessageOptions { key: KeyHash::of(&[key]), delay_ms, ..MessageOptions::default() };
    let runs: Vec<_> = keys.bytes().map(|key| ("", 1, options(key))).collect();

    let step = driver.publish_with_step(session, "t", &runs);
    driver.run_step(&step).0.unwrap();
    driver.check();
}

fn held(driver: &Driver, consumer: ConsumerId) -> Vec<u64> {
    driver.state().leases_of(consumer).iter().map(|lease| lease.offset).collect()
}

fn is_window_full(driver: &Driver) -> bool {
    driver.state().is_key_window_full("s", driver.machine.limits())
}

/// Acks everything with one consumer, and returns the offsets in the order of their delivery.
fn drain(driver: &mut Driver, session: SessionId) -> Vec<u64> {
    let (consumer, _) = driver.attach(session, 9, "s", 1);
    let mut offsets = Vec::new();

    while let [offset] = held(driver, consumer)[..] {
        offsets.push(offset);
        driver.settle_part(consumer, 0, 0, Verdict::Ack);
        driver.check();
    }
    offsets
}

#[test]
fn key_behind_a_full_window_waits_until_the_window_has_room() {
    let (mut driver, session) = key_ordered_with_window(4);
    let (slow, _) = driver.attach(session, 1, "s", 2);
    publish(&mut driver, session, "abababc", 0);

    let (idle, _) = driver.attach(session, 2, "s", 1);
    driver.machine = driver.reloaded();
    driver.check();
    assert_eq!(held(&driver, idle), [0; 0]);
    assert!(is_window_full(&driver));

    // The slow consumer takes the next message of its second key. It then holds no message of the first key.
    driver.settle_part(slow, 0, 0, Verdict::Ack);
    driver.check();
    assert_eq!(held(&driver, idle).len(), 1);
}

#[test]
fn key_within_the_window_passes_the_keys_of_a_busy_consumer() {
    let (mut driver, session) = key_ordered_with_window(5);
    driver.attach(session, 1, "s", 2);
    publish(&mut driver, session, "abababc", 0);

    let (idle, _) = driver.attach(session, 2, "s", 1);
    assert_eq!(held(&driver, idle), [6]);
    assert!(!is_window_full(&driver));
}

#[test]
fn consumer_that_stopped_at_a_full_window_gets_the_last_message_behind_it() {
    let (mut driver, session) = key_ordered_with_window(1);
    let (first, _) = driver.attach(session, 1, "s", 10);
    let (second, _) = driver.attach(session, 2, "s", 10);
    publish(&mut driver, session, "ab", 0);

    publish(&mut driver, session, "ba", 0);
    assert_eq!([first, second].map(|consumer| held(&driver, consumer)), [[0, 3], [1, 2]]);
}

#[test]
fn scheduled_messages_that_overfill_the_window_keep_their_order_across_a_restore() {
    let (mut driver, session) = key_ordered_with_window(3);
    publish(&mut driver, session, "abcabcabca", 1_000);
    publish(&mut driver, session, "z", 0);

    // This consumer moves the end of the window past the scheduled messages.
    driver.attach(session, 1, "s", 1);
    driver.advance(1_000);
    driver.check();

    let (mut restored, _) = backup_and_restore(&driver, 2, 10_000);
    let session = restored.open_node_session(1, 2);
    assert_eq!(drain(&mut restored, session), (0..=10).collect::<Vec<_>>());
}
